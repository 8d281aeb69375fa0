//! The binary: new commands, flags, environment variables and JSON fields, and the audit log.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;

use crate::observed::{assert_appear, json_fields};
use crate::repaired::Repaired;
use crate::support::{Lines, assert_still_there, d_engine, fields, free_addresses, stdout};

/// Run against one node, in this order. `json.txt` lists the fields that each command prints.
const ONLINE: &[&str] = &[
    "verify",
    "export --file dump",
    "import dump",
    "snapshot save archive",
    "access grant app --backup --monitor --ttl 600",
    "access token app --overlap 600 --token-out app.token",
    "access list",
];

/// Run after that node has been killed.
const OFFLINE: &[&str] = &[
    "config",
    "snapshot inspect archive",
    "snapshot restore archive --node-id 1 --members 1=a:1 --dir restored --bump-revision 1000 --mark-compacted",
    "snapshot save stopped --dir n1",
    "log check n1",
    "recover --force-new-cluster n1 --yes --bump-revision 0",
];

/// Whether the command accepts a flag, which may be a hidden alias.
fn accepts(dir: &Path, command: &str, flag: &str) -> bool {
    // The second flag keeps the command from running. clap names the first argument that it does not know.
    let refused = d_engine(dir, &format!("{command} {flag}=1 --no-such-flag")).output().unwrap();
    !String::from_utf8(refused.stderr).unwrap().contains(&format!("unexpected argument '{flag}"))
}

#[test]
fn every_command_keeps_its_flags_and_environment_variables() {
    let dir = tempfile::tempdir().unwrap();
    for line in include_str!("commands.txt").lines() {
        let (command, inputs) = line.split_once(':').unwrap();
        let help = stdout(&mut d_engine(dir.path(), &format!("{command} --help")));
        for input in inputs.split_whitespace() {
            let is_known = match input.strip_prefix('$') {
                Some(variable) => help.contains(&format!("[env: {variable}")),
                None => accepts(dir.path(), command, input),
            };
            assert!(is_known, "`{command}` no longer accepts {input}");
        }
    }
    assert!(!accepts(dir.path(), "verify", "--never-released"));
}

#[test]
fn the_status_keeps_its_fields() {
    let node = Repaired::start();
    assert_appear("status_json.txt", include_str!("status_json.txt"), |today| {
        json_fields("status", &mut node.client("status"), today);
    });
}

#[test]
fn json_output_keeps_its_fields() {
    let (node, mut today) = (Repaired::start(), Lines::new());
    for line in ONLINE {
        json_fields(line, &mut node.client(line), &mut today);
    }
    json_fields("access recover", &mut d_engine(node.dir.path(), "access recover n1 --timeout 60"), &mut today);
    drop(node.server);
    for line in OFFLINE {
        json_fields(line, &mut d_engine(node.dir.path(), line), &mut today);
    }
    assert_still_there("json.txt", include_str!("json.txt"), &today);
}

#[test]
fn the_audit_log_keeps_its_fields() {
    let (dir, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let mut serve = d_engine(dir.path(), &format!("serve --exit-with-parent --log-json --data n1 --listen {address}"));
    let mut server = serve.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    stdout(&mut d_engine(dir.path(), &format!("access grant app --read a/ --timeout 60 --endpoints {address}")));
    // The node exits when its standard input is closed.
    drop(server.stdin.take());
    let mut today = Lines::new();
    for line in BufReader::new(server.stdout.take().unwrap()).lines() {
        let line: serde_json::Value = serde_json::from_str(&line.unwrap()).unwrap();
        if line["target"] == "d_engine::audit" {
            fields(&format!("{} => ", line["fields"]["action"].as_str().unwrap()), &line["fields"], &mut today);
        }
    }
    server.wait().unwrap();
    assert_still_there("audit.txt", include_str!("audit.txt"), &today);
}
