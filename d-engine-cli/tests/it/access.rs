//! Users and tokens on the command line.

use std::fs;

use crate::common::{Ran, Server, d_engine};

impl Server {
    /// A command with a token in the environment.
    fn run_as(&self, token: &str, arguments: &[&str]) -> Ran {
        let mut command = d_engine(&[arguments, &["--endpoints", &self.address]].concat());
        command.env("D_ENGINE_TOKEN", token).output().unwrap().into()
    }
}

#[test]
fn an_operator_turns_access_control_on_grants_and_takes_away() {
    let server = Server::temporary();
    server.run(&["put", "app/k", "v"]).ok();
    let turned = server.run(&["access", "on"]);
    assert!(turned.err.contains("--token-file"), "{turned:?}");
    let admin = turned.ok();
    assert!(admin.starts_with("admin.") && admin.len() == 70, "standard output is the token alone: {admin}");
    let refused = server.run(&["get", "app/k"]).failed(1, "the request has no token");
    assert!(refused.err.contains("D_ENGINE_TOKEN"), "{refused:?}");

    let app = server.run_as(&admin, &["access", "grant", "app", "--read", "app/", "-o", "plain"]).ok();
    assert_eq!(server.run_as(&app, &["get", "app/k"]).ok(), "v");
    let denied = server.run_as(&app, &["put", "app/k", "w"]).failed(1, "requires write on the key \"app/k\"");
    // The command that it suggests works as it stands, by an admin.
    let suggested = denied.err.lines().find_map(|line| line.strip_prefix("try: d-engine ")).unwrap();
    let arguments: Vec<&str> = suggested.split(' ').collect();
    let mut grant = d_engine(&arguments);
    Ran::from(grant.env("D_ENGINE_TOKEN", &admin).output().unwrap()).ok();
    server.run_as(&app, &["put", "app/k", "w"]).ok();
    server.run_as(&app, &["status"]).ok();
    server.run_as(&app, &["member", "list"]).ok();

    let listed = server.run_as(&admin, &["access", "list", "-o", "json"]).ok();
    assert!(listed.contains(r#""name":"app""#) && !listed.contains(&app[10..]), "{listed}");
    server.run_as(&admin, &["access", "revoke", "app", "--write=app/k"]).ok();
    server.run_as(&app, &["put", "app/k", "x"]).failed(1, "requires write");
    server.run_as(&admin, &["access", "revoke", "admin"]).failed(1, "the last admin");
    let renewed = server.run_as(&admin, &["access", "token", "app"]).ok();
    server.run_as(&app, &["get", "app/k"]).failed(1, "the token was replaced");
    assert_eq!(server.run_as(&renewed, &["get", "app/k"]).ok(), "w");
    server.run_as(&admin, &["access", "revoke", "app"]).ok();
    server.run_as(&renewed, &["get", "app/k"]).failed(1, "the user was removed");
    server.run_as(&admin, &["access", "off"]).ok();
    assert_eq!(server.run(&["get", "app/k"]).ok(), "w");
}

#[test]
fn a_token_file_is_read_however_it_was_saved_and_never_repeated() {
    let server = Server::temporary();
    let admin = server.run(&["access", "on", "--admin", "root"]).ok();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    let with_file = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        server.run(&["access", "list", "--token-file", file.to_str().unwrap()])
    };
    for saved in [format!("{admin}\n"), format!("\u{feff}{admin}\r\n"), format!("\n{admin}\n\n")] {
        with_file(saved.as_bytes()).ok();
    }
    let cut = with_file(&admin.as_bytes()[..40]).failed(2, "64 hexadecimal digits");
    assert!(cut.err.contains("token") && !cut.err.contains(&admin[10..30]), "{cut:?}");
    let utf16: Vec<u8> = format!("\u{feff}{admin}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    with_file(&utf16).failed(2, "UTF-16");
    let missing = server.run(&["access", "list", "--token-file", "no-such-file"]);
    assert!(missing.code == 2 && missing.err.contains("no-such-file"), "{missing:?}");
    // Another user of the machine would see it among the processes.
    let flag = server.run(&["access", "list", "--token", &admin]);
    assert!(flag.code == 2 && !flag.err.contains(&admin), "{flag:?}");
}
