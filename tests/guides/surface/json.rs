//! The JSON fields of the commands, of the HTTP routes and of the audit log.

use std::io::read_to_string;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use d_engine_data::binary::{d_engine, json, stdout};
use d_engine_data::orders::{Orders, node_at};
use d_engine_data::{config, eventually, start, unpack};
use serde_json::Value;

use crate::list::{Lines, assert_appear};
use crate::routes::routes;
use crate::support::{Equipped, Server, client, free_addresses, request, uploading, wait_ready};

/// Run against one node, in this order.
const ONLINE: &[&str] = &[
    "history on --keep 600",
    "put k v",
    "put k w --prev",
    "get k",
    "get k --revision 1",
    "get k --prefix",
    "range",
    "range --count",
    "range --revision 1",
    "cas k --expect w x",
    "txn txn",
    "watch k --from 1 --limit 1",
    "history show",
    "compact 2",
    "export --file dump",
    "import dump",
    "put --hex ff fe",
    "get --hex ff",
    "import etcd --from http://ETCD --dry-run --overwrite",
    "history off",
    "lease grant 600 --id 7",
    "lease keep-alive 7",
    "lease ttl 7 --keys",
    "lease list",
    "lease revoke 7",
    "status",
    "top --once",
    "doctor",
    "verify",
    "member list",
    "member list --local",
    "member remove 9",
    "leader show",
    "snapshot make",
    "snapshot save archive",
    "bench --duration 0.2 --rounds 1 --keys 10 --clients 1",
    "delete k",
    "delete l --prefix --prev",
];

/// Run next, with the admin's token.
const WITH_ACCESS_CONTROL: &[&str] = &[
    "access grant app --write app/ --read config/ --backup --monitor --ttl 600",
    "access token app",
    "access token app --overlap 600 --token-out app.token",
    "access list",
    "access revoke app",
    "access off",
];

/// Run after that node has been killed.
const OFFLINE: &[&str] = &[
    "config",
    "config explain raft.lease_reads",
    "log inspect n1",
    "log check n1",
    "snapshot inspect archive",
    "snapshot restore archive --node-id 1 --members 1=a:1 --dir restored --bump-revision 1000 --mark-compacted",
    "snapshot save stopped --dir n1",
    "recover --force-new-cluster n1 --yes --bump-revision 0",
];

/// Run against an application that has a parked timer, in this order.
const APPLICATION: &[&str] = &[
    "app timers",
    "app retry-timer audit",
    "app retry-timer --all",
    "app cancel-timer 1",
    "app rows cents --limit 1",
    "app set-row last-id %00 7",
    "app delete-row last-id %00",
    "app upgrade",
    "app status",
    "snapshot save archive",
];

#[tokio::test(flavor = "multi_thread")]
async fn json_keeps_its_fields() {
    let mut today = Lines::new();
    of_commands(&mut today);
    of_an_application(&mut today).await;
    of_a_salvage(&mut today);
    of_the_audit_log(&mut today);

    let dir = unpack("d2a2840", "backup");
    let uploader = cfg!(feature = "backup").then(|| uploading(dir.path()));
    if uploader.is_some() {
        of_backup_commands(dir.path(), &mut today);
    }
    let node = Equipped::start();
    assert_appear(include_str!("json.txt"), today, |today| {
        for (port, path, _) in routes().filter(|(_, _, status)| *status == "200") {
            of_route(port, node.port(port), path, today);
        }
        of_status(dir.path(), node.port("node"), today);
        uploader.iter().for_each(|server| of_status(dir.path(), &server.address, today));
    });
}

fn of_commands(found: &mut Lines) {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    std::fs::write(dir.join("txn"), "if\n exists k\nthen\n put l m\n get k\n delete none\n").unwrap();
    let [address, etcd] = free_addresses();
    let server = Server::start(dir, 1, &address, &format!("--etcd-listen {etcd}"));
    wait_ready(&etcd);
    for line in ONLINE {
        of_command(line, &mut client(dir, &address, &line.replace("ETCD", &etcd)), found);
    }

    let admin = json(&mut client(dir, &address, "access on"));
    fields("access on => ", &admin, found);
    let refused = client(dir, &address, "get k -o json").output().unwrap();
    assert_eq!(refused.status.code(), Some(1));
    fields("an error => ", &serde_json::from_slice(&refused.stderr).unwrap(), found);
    for line in WITH_ACCESS_CONTROL {
        of_command(line, client(dir, &address, line).env("D_ENGINE_TOKEN", admin["token"].as_str().unwrap()), found);
    }
    of_command("access recover", &mut d_engine(dir, "access recover n1 --timeout 60"), found);

    drop(server);
    OFFLINE.iter().for_each(|line| of_command(line, &mut d_engine(dir, line), found));
}

async fn of_an_application(found: &mut Lines) {
    let unpacked = unpack("d2a2840", "application");
    let dir = unpacked.path();
    let node = start(node_at::<Orders<2>>(config(&dir.join("node")).listen("127.0.0.1:0"), Duration::ZERO)).await;
    let address = node.listen_address().unwrap();
    APPLICATION.iter().for_each(|line| of_command(line, &mut client(dir, address, line), found));
    of_status(dir, address, found);
    node.shutdown().await.unwrap();
    of_command("snapshot inspect archive", &mut d_engine(dir, "snapshot inspect archive"), found);
}

fn of_a_salvage(found: &mut Lines) {
    let dir = unpack("d2a2840", "backup");
    std::fs::write(dir.path().join("restored/log/log_state"), "damaged").unwrap();
    let line = "snapshot save stopped --dir restored";
    of_command(line, &mut d_engine(dir.path(), line), found);
}

fn of_the_audit_log(found: &mut Lines) {
    let dir = tempfile::tempdir().unwrap();
    let [address] = free_addresses();
    let mut serve = d_engine(dir.path(), &format!("serve --exit-with-parent --log-json --data n1 --listen {address}"));
    let mut server = serve.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    stdout(&mut client(dir.path(), &address, "access grant app --read a/"));
    // The node exits when its standard input is closed.
    drop(server.stdin.take());
    for line in read_to_string(server.stdout.take().unwrap()).unwrap().lines() {
        let line: Value = serde_json::from_str(line).unwrap();
        if line["target"] == "d_engine::audit" {
            fields(&format!("audit {} => ", line["fields"]["action"].as_str().unwrap()), &line["fields"], found);
        }
    }
    server.wait().unwrap();
}

/// `dir` has a released backup, and a node that uploads another one.
fn of_backup_commands(dir: &Path, found: &mut Lines) {
    let released = format!("file://{}/bucket --key-file backup.key", dir.display());
    for (command, more) in [("backup list", ""), ("backup verify", ""), ("backup fetch", "archive")] {
        of_command(command, &mut d_engine(dir, &format!("{command} {released} {more}")), found);
    }
    let url = format!("file://{}/uploaded", dir.display());
    assert!(eventually(|| d_engine(dir, &format!("backup verify {url}")).output().unwrap().status.success()));
    of_command("backup base", &mut d_engine(dir, &format!("backup base {url} --timeout 60")), found);
}

fn of_status(dir: &Path, address: &str, found: &mut Lines) {
    of_command("status", &mut client(dir, address, "status"), found);
    for path in ["/status.json", "/cluster.json"] {
        of_route("node", address, path, found);
    }
}

/// Adds `LABEL => FIELD` for each field that a command prints with `-o json`.
fn of_command(label: &str, command: &mut Command, found: &mut Lines) {
    let output = command.args(["-o", "json"]).output().unwrap();
    // The exit code of `doctor` depends on the machine.
    assert!(output.status.success() || label == "doctor", "{label}: {output:?}");
    for value in serde_json::Deserializer::from_slice(&output.stdout).into_iter() {
        fields(&format!("{label} => "), &value.unwrap(), found);
    }
}

/// Adds `PORT PATH => FIELD` for each field of a response, if it is JSON.
fn of_route(port: &str, address: &str, path: &str, found: &mut Lines) {
    if let Ok(value) = serde_json::from_str(&request(address, "GET", path, "").unwrap().1) {
        fields(&format!("{port} {path} => "), &value, found);
    }
}

/// Adds the path of every field, with `[]` for the items of an array.
fn fields(prefix: &str, value: &Value, found: &mut Lines) {
    match value {
        Value::Object(object) => {
            for (name, value) in object {
                let dot = if prefix.ends_with(' ') { "" } else { "." };
                let path = format!("{prefix}{dot}{name}");
                fields(&path, value, found);
                found.insert(path);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| fields(&format!("{prefix}[]"), item, found)),
        _ => {}
    }
}
