//! The audit log of `serve`.

use std::time::Duration;

use d_engine::command::KvCommand;
use d_engine_net::Connection;
use serde_json::Value;
use tokio::time::Instant;

use crate::common::{Cluster, Ran, Server, d_engine, free_address, json};

fn start(data: &tempfile::TempDir, flags: &[&str]) -> Server {
    Server::start(data.path(), 1, &free_address(), flags)
}

fn run_as(server: &Server, token: &str, arguments: &[&str]) -> Ran {
    let mut command = d_engine(&[arguments, &["--endpoints", &server.address, "--timeout", "60"]].concat());
    command.env("D_ENGINE_TOKEN", token).output().unwrap().into()
}

/// Returns `who action subject result` for each audit line.
fn entries(server: &Server) -> Vec<String> {
    let entry = |line: Value| {
        let fields = ["who", "action", "subject", "result"].map(|name| line["fields"][name].as_str().unwrap_or("-"));
        (line["target"] == "d_engine::audit").then(|| fields.join(" "))
    };
    server.printed().lines().map(json).filter_map(entry).collect()
}

#[test]
fn changes_downloads_and_refusals_are_logged_without_secrets_or_values() {
    let data = tempfile::tempdir().unwrap();
    let server = start(&data, &["--log-json"]);
    let admin = server.run(&["access", "on", "--timeout", "60"]).ok();
    let app = run_as(&server, &admin, &["access", "grant", "app", "--read", "app/", "-o", "plain"]).ok();
    run_as(&server, &admin, &["put", "app/k", "a-value"]).ok();
    run_as(&server, &app, &["put", "app/k", "a-value"]).failed(1, "requires write");
    run_as(&server, &app, &["access", "revoke", "admin"]).failed(1, "requires admin");
    run_as(&server, &admin, &["access", "revoke", "admin"]).failed(1, "the last admin");
    let archive = data.path().join("archive");
    run_as(&server, &admin, &["snapshot", "save", archive.to_str().unwrap()]).ok();
    run_as(&server, &admin, &["access", "off"]).ok();
    server.wait_for_line("access.off");
    let expected = [
        "- access.on admin ok",
        "admin user.grant app ok",
        "app write - refused",
        // The CLI lists the users first, to warn about the last permanent admin.
        "app read - refused",
        "app user.remove admin refused",
        "admin user.remove admin failed",
        "admin snapshot.download - ok",
        "admin access.off - ok",
    ];
    assert_eq!(entries(&server), expected);
    let fields = &json(&server.wait_for_line("user.grant"))["fields"];
    assert_eq!(fields["detail"], "read on the keys that begin with \"app/\"");
    assert!(fields["from"].as_str().unwrap().starts_with("127.0.0.1:"), "{fields}");
    let log = server.printed();
    assert!([&admin[10..], &app[10..], "a-value"].iter().all(|secret| !log.contains(secret)), "{log}");
}

#[test]
fn a_name_cannot_forge_a_line() {
    let data = tempfile::tempdir().unwrap();
    let server = start(&data, &[]);
    server.run(&["access", "grant", "a\" result=\"x\nforged\u{1b}[2J", "--timeout", "60"]).ok();
    let line = server.wait_for_line("user.grant");
    assert!(
        line.contains(r#" subject="a\" result=\"x\nforged\u{1b}[2J" "#) && line.ends_with(r#"result="ok""#),
        "{line}"
    );
}

#[tokio::test]
async fn a_forwarded_change_is_logged_only_by_the_node_that_was_called() {
    let cluster = Cluster::with_stable_leader();
    for (keep_ms, server) in (1..).zip(&cluster.servers) {
        let command = KvCommand::HistoryLimit { keep_ms: Some(keep_ms) }.encode();
        let deadline = Instant::now() + Duration::from_secs(60);
        Connection::new(&server.address).propose(command, false, deadline).await.unwrap();
    }
    for (keep_ms, server) in (1..).zip(&cluster.servers) {
        server.wait_for_line(&format!(r#"action="history.keep" detail="{keep_ms} ms" result="ok""#));
        assert_eq!(server.printed().matches("history.keep").count(), 1, "{}", server.printed());
    }
}

#[cfg(feature = "etcd")]
#[test]
fn the_etcd_port_logs_logins_and_changes() {
    use std::io::{Read as _, Write as _};

    let (data, etcd) = (tempfile::tempdir().unwrap(), free_address());
    let server = start(&data, &["--log-json", "--etcd-listen", &etcd]);
    let admin = server.run(&["access", "on", "--timeout", "60"]).ok();
    server.wait_for_line("serves the etcd v3 API");
    let post = |token: &str, path: &str, body: &str| {
        let mut socket = std::net::TcpStream::connect(&etcd).unwrap();
        let token = if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
        write!(socket, "POST /v3/{path} HTTP/1.0\r\n{token}Content-Length: {}\r\n\r\n{body}", body.len()).unwrap();
        socket.read_to_end(&mut Vec::new()).unwrap();
    };
    post("", "auth/authenticate", &format!(r#"{{"name": "admin", "password": "{admin}"}}"#));
    post("", "auth/authenticate", r#"{"name": "admin"}"#);
    post("", "auth/authenticate", &format!(r#"{{"name": "{admin}"}}"#));
    post("", "cluster/member/list", "{}");
    post(&admin, "auth/role/add", r#"{"name": "r"}"#);
    post(&admin, "maintenance/snapshot", "{}");
    server.wait_for_line("snapshot.download");
    let expected = [
        "admin login admin ok",
        "- login admin refused",
        "- login - refused",
        "- MemberList - refused",
        "admin role.add r ok",
        "admin snapshot.download - ok",
    ];
    assert_eq!(entries(&server)[1..], expected);
    assert!(!server.printed().contains(&admin[10..]));
}
