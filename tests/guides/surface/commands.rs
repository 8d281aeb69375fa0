//! The commands, their flags, and the environment variables that they read and set.

use std::path::Path;

use d_engine_data::binary::{d_engine, stdout};

use crate::list::{Lines, assert_still_there};
use crate::support::Equipped;

/// What `CLIENT` stands for in `commands.txt`.
const CLIENT: &str = "--endpoints --timeout --token-file --tls-ca --tls-cert --tls-key --tls-crl -o --output \
                      $D_ENGINE_ENDPOINTS $D_ENGINE_TLS_CA $D_ENGINE_TLS_CERT $D_ENGINE_TLS_KEY $D_ENGINE_TLS_CRL";

#[test]
fn every_command_keeps_its_flags_and_environment_variables() {
    let dir = tempfile::tempdir().unwrap();
    let mut released = String::new();
    let mut today = Lines::new();
    for line in include_str!("commands.txt").lines() {
        let (command, inputs) = line.split_once(':').unwrap();
        let help = stdout(&mut d_engine(dir.path(), &format!("{command} --help")));
        for input in inputs.replace("CLIENT", CLIENT).split_whitespace() {
            let is_known = match input.strip_prefix('$') {
                Some(variable) => help.contains(&format!("[env: {variable}")),
                None => accepts(dir.path(), command, &help, input),
            };
            released += &format!("{command} {input}\n");
            today.extend(is_known.then(|| format!("{command} {input}")));
        }
    }
    assert_still_there(&released, &today);
    assert!(!accepts(dir.path(), "lock", "", "--never-released"));
    stdout(&mut d_engine(dir.path(), "--version"));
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
fn child_commands_keep_their_environment() {
    let node = Equipped::start();
    let run = |arguments: &str| {
        let mut command = d_engine(node.dir.path(), arguments);
        stdout(command.env("D_ENGINE_ENDPOINTS", node.port("node")).env("D_ENGINE_TLS_CA", "certs/nodes-ca.pem"))
    };
    run("put k w --timeout 60");
    run("put --hex 6b 00 --timeout 60");
    for (arguments, variables) in [
        (
            "watch k --from 2 --prev --limit 1 -- env",
            "WATCH_TYPE=put WATCH_KEY=k WATCH_VALUE=w WATCH_PREV=v WATCH_REVISION=2",
        ),
        ("watch k --from 3 --limit 1 -- env", "WATCH_VALUE_HEX=00"),
        ("lock --ttl 600 report env", "LOCK_KEY=lock/report/ LOCK_TOKEN="),
        ("elect --ttl 600 scheduler me env", "ELECTION_KEY= ELECTION_TOKEN="),
    ] {
        let environment = run(arguments);
        for variable in variables.split(' ') {
            let is_set = environment.lines().any(|line| line.starts_with(&format!("D_ENGINE_{variable}")));
            assert!(is_set, "`{arguments}` no longer sets D_ENGINE_{variable}:\n{environment}");
        }
    }
}
