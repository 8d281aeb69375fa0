//! `watch` resumes after all nodes were killed, and exits as its flags specify.

use std::fs::read_to_string;

use crate::common::{self, Cluster, Program, Server, d_engine, eventually};

#[test]
fn a_watch_goes_on_after_kill_9_of_all_nodes() {
    let mut cluster = Cluster::start();
    cluster.run(&["put", "k", "1"]).ok();
    let watching = Program::start(d_engine(&["watch", "k", "--endpoints", &cluster.addresses.join(",")]));
    watching.wait_for_line("watching from revision");
    cluster.run(&["put", "k", "2"]).ok();
    watching.wait_for_line("2  put     k = 2");
    cluster.run(&["put", "other", "3"]).ok();
    cluster.servers.drain(..).for_each(Server::kill);
    cluster.start_all();
    cluster.run(&["put", "k", "4"]).ok();
    watching.wait_for_line("4  put     k = 4");
    assert_eq!(watching.printed().matches("  put  ").count(), 2, "{}", watching.printed());
}

#[test]
fn a_watch_of_compacted_revisions_names_the_command_to_go_on_and_a_timeout_ends_a_watch() {
    let server = Server::temporary();
    for _ in 0..20 {
        server.run_with_input(&["put", "a key"], &[b'x'; 1 << 20]).ok();
    }
    let gone = server.run(&["watch", "a key", "--from", "1"]).failed(1, "have been compacted");
    let next =
        gone.err.rsplit_once("try: d-engine watch 'a key' --from ").unwrap().1.split(' ').next().unwrap().to_owned();
    let found = server.run(&["watch", "a key", "--from", &next, "--limit", "1", "-o", "plain"]).ok();
    assert!(found.starts_with(&format!("put\t{next}\ta key\t")), "{:.40}", found);
    server.run(&["watch", "k", "--limit", "1", "--timeout", "0.2"]).failed(1, "received no changes within 0.2 s");
    assert_eq!(server.run(&["watch", "k", "--timeout", "0.2"]).ok(), "");
}

/// Prints what it is told about a change, and the length of its standard input, once the file `go` is there.
const TOLD: &str = r#"until [ -e "$0/go" ]; do sleep 0.01; done
echo "$D_ENGINE_WATCH_REVISION $D_ENGINE_WATCH_TYPE $D_ENGINE_WATCH_KEY ${D_ENGINE_WATCH_VALUE-none} ${D_ENGINE_WATCH_PREV-none} $(($(wc -c)))" >> "$0/log""#;

#[test]
fn a_slow_command_runs_for_each_change_in_order_however_much_waits_for_it() {
    let server = Server::temporary();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    let command = ["watch", "--prefix", "k", "--prev", "--limit", "24", "--endpoints", &server.address, "--"];
    let mut watching = Program::start(d_engine(&[&command[..], &["sh", "-c", TOLD, path]].concat()));
    watching.wait_for_line("watching from revision 1;");
    server.run(&["put", "k", "1"]).ok();
    server.run(&["put", "k", "two words"]).ok();
    for _ in 0..20 {
        server.run_with_input(&["put", "kk"], &[b'x'; 1 << 20]).ok();
    }
    server.run(&["put", "kk", ""]).ok();
    server.run(&["delete", "k"]).ok();
    std::fs::write(directory.path().join("go"), "").unwrap();
    eventually("it has run for the last change", || {
        read_to_string(directory.path().join("log")).is_ok_and(|log| log.lines().count() == 24)
    });
    let log = read_to_string(directory.path().join("log")).unwrap();
    let lines: Vec<&str> = log.lines().collect();
    assert_eq!(lines[..3], ["1 put k 1 none 1", "2 put k two words 1 9", "3 put kk none none 1048576"]);
    assert_eq!(lines[22..], ["23 put kk  none 0", "24 delete k none two words 0"]);
    assert!((3..23).all(|place| lines[place - 1].starts_with(&format!("{place} put kk "))), "{log}");
    assert_eq!(watching.end_by("CONT"), 0, "it has ended by itself");
}

#[test]
fn a_command_that_fails_is_named_and_ends_the_watch_if_asked_to() {
    let server = Server::temporary();
    for value in ["1", "2", "3"] {
        server.run(&["put", "k", value]).ok();
    }
    let watch = |options: &[&str]| {
        let script = r#"echo "$D_ENGINE_WATCH_VALUE"; [ "$D_ENGINE_WATCH_VALUE" != 2 ] || exit 9"#;
        let endpoints = ["watch", "k", "--from", "1", "--limit", "3", "--endpoints", &server.address];
        common::run(&[&endpoints[..], options, &["--", "sh", "-c", script]].concat())
    };
    let all = watch(&[]);
    assert!(all.err.contains("sh failed with exit code 9 while processing revision 2 (put k)"), "{all:?}");
    assert_eq!(all.ok(), "1\n2\n3");
    let some = watch(&["--until-failure"]).failed(1, "sh failed with exit code 9 while processing revision 2 (put k)");
    assert!(some.out == "1\n2\n" && some.err.contains("try: d-engine watch k --from 2 "), "{some:?}");
    let missing = ["watch", "k", "--from", "3", "--endpoints", &server.address, "--", "no-such-command"];
    common::run(&missing).failed(127, "cannot start no-such-command");
}
