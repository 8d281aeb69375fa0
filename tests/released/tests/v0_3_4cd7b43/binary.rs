//! The binary: commands, flags, environment variables, exit codes and JSON fields.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::support::{
    Lines, Server, assert_still_there, d_engine, fields, free_addresses, optional_tls, stdout, wait_ready,
};

/// What `CLIENT` stands for in `commands.txt`.
const CLIENT: &str = "--endpoints --timeout --token-file --tls-ca --tls-cert --tls-key -o --output \
                      $D_ENGINE_ENDPOINTS $D_ENGINE_TLS_CA $D_ENGINE_TLS_CERT $D_ENGINE_TLS_KEY";

/// Run against one node, in this order. `json.txt` lists the fields that each command prints.
const ONLINE: &[&str] = &[
    "history on --keep 600",
    "put k v",
    "put k w",
    "get k --revision 1",
    "get k --prefix",
    "range --revision 1",
    "history show",
    "compact 2",
    "export --file dump",
    "import dump",
    "put --hex ff fe",
    "get --hex ff",
    "import etcd --from http://ETCD --dry-run --overwrite",
    "history off",
    "status",
    "member list --local",
    "top --once",
    "doctor",
    "snapshot save archive",
    "access on",
    "access grant app --write app/ --read config/",
    "access list",
    "access token app",
    "access revoke app",
    "access off",
];

const OFFLINE: &[&str] = &["config", "config explain raft.lease_reads", "snapshot inspect archive"];

fn client(dir: &Path, server: &Server, arguments: &str) -> Command {
    let mut command = d_engine(dir, arguments);
    command.env("D_ENGINE_ENDPOINTS", &server.address);
    command
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// Whether the command accepts a flag, which may be a hidden alias.
fn accepts(dir: &Path, command: &str, help: &str, flag: &str) -> bool {
    let declares = |line: &str| {
        line.split([' ', ','])
            .filter(|word| !word.is_empty())
            .take_while(|word| word.starts_with('-'))
            .any(|word| word == flag)
    };
    help.lines().any(declares) || {
        // The second flag keeps the command from running. clap names the first argument that it does not know.
        let refused = d_engine(dir, &format!("{command} {flag} --no-such-flag")).output().unwrap();
        !String::from_utf8(refused.stderr).unwrap().contains(&format!("argument '{flag}'"))
    }
}

#[test]
fn every_command_keeps_its_flags_and_environment_variables() {
    let dir = tempfile::tempdir().unwrap();
    for line in include_str!("commands.txt").lines() {
        let (command, inputs) = line.split_once(':').unwrap();
        let help = stdout(&mut d_engine(dir.path(), &format!("{command} --help")));
        for input in inputs.replace("CLIENT", CLIENT).split_whitespace() {
            let is_known = match input.strip_prefix('$') {
                Some(variable) => help.contains(&format!("[env: {variable}")),
                None => accepts(dir.path(), command, &help, input),
            };
            assert!(is_known, "`{command}` no longer accepts {input}");
        }
        assert!(command != "lock" || !accepts(dir.path(), command, &help, "--never-released"));
    }
    stdout(&mut d_engine(dir.path(), "--version"));
}

#[test]
fn json_output_keeps_its_fields() {
    let dir = tempfile::tempdir().unwrap();
    let [address, etcd] = free_addresses();
    let server = Server::start(dir.path(), 1, &address, &format!("--etcd-listen {etcd}"));
    wait_ready(&etcd);
    let (mut today, mut token) = (Lines::new(), String::new());
    for line in ONLINE.iter().chain(OFFLINE) {
        let timeout = if ONLINE.contains(line) { "--timeout 60" } else { "" };
        let arguments = format!("{} {timeout} -o json", line.replace("ETCD", &etcd));
        let output = client(dir.path(), &server, &arguments).env("D_ENGINE_TOKEN", &token).output().unwrap();
        // The exit code of `doctor` depends on the machine.
        assert!(output.status.success() || *line == "doctor", "{line}: {output:?}");
        let value = json(&String::from_utf8(output.stdout).unwrap());
        fields(&format!("{line} => "), &value, &mut today);
        if *line == "access on" {
            value["token"].as_str().unwrap().clone_into(&mut token);
            let refused = client(dir.path(), &server, "get k --timeout 60 -o json").output().unwrap();
            assert_eq!(refused.status.code(), Some(1));
            fields("an error => ", &json(&String::from_utf8(refused.stderr).unwrap()), &mut today);
        }
    }
    assert_still_there("json.txt", include_str!("json.txt"), &today);
}

#[test]
fn child_commands_keep_their_environment_and_exit_codes() {
    let dir = tempfile::tempdir().unwrap();
    let [address] = free_addresses();
    let server = Server::start(dir.path(), 1, &address, optional_tls(dir.path()));
    wait_ready(&address);
    let run = |arguments: &str| client(dir.path(), &server, arguments);
    let sets = |arguments: &str, variables: &str| {
        let environment = stdout(&mut run(arguments));
        for variable in variables.split(' ') {
            let is_set = environment.lines().any(|line| line.starts_with(&format!("D_ENGINE_{variable}")));
            assert!(is_set, "`{arguments}` no longer sets D_ENGINE_{variable}:\n{environment}");
        }
    };
    for put in ["k v", "k w", "--hex 6b 00"] {
        stdout(run(&format!("put {put} --timeout 60")).env("D_ENGINE_TLS_CA", "certs/nodes-ca.pem"));
    }
    let variables = "WATCH_TYPE=put WATCH_KEY=k WATCH_VALUE=w WATCH_PREV=v WATCH_REVISION=2";
    sets("watch k --from 2 --prev --limit 1 -- env", variables);
    sets("watch k --from 3 --limit 1 -- env", "WATCH_VALUE_HEX=00");
    sets("lock --ttl 600 report env", "LOCK_KEY=lock/report/ LOCK_TOKEN=");
    sets("elect --ttl 600 scheduler me env", "ELECTION_KEY= ELECTION_TOKEN=");

    let code = |command: &mut Command| command.output().unwrap().status.code();
    assert_eq!(code(run("lock --ttl 600 report sh -c").arg("exit 3")), Some(3));
    // The inner command cannot acquire the lock that the outer one holds.
    let mut nested = run("lock --ttl 600 report");
    let program = nested.get_program().to_owned();
    assert_eq!(code(nested.arg(program).args(["lock", "--timeout", "0.2", "report", "true"])), Some(125));
    assert_eq!(code(&mut run(&format!("health {address}"))), Some(0));
    std::fs::write(dir.path().join("bad.toml"), "no_such_key = 1\n").unwrap();
    assert_eq!(code(&mut run("config check bad.toml")), Some(2));
}
