//! Standard output and error: a node runs without a reader, and a command reports when its output is lost.

use std::fs::{File, read_to_string};
use std::io::{PipeReader, PipeWriter, Write as _, pipe};
use std::process::Stdio;

use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use serde_json::Value;

use crate::common::{self, Cluster, Server, d_engine, eventually, free_address, json, run, signal};

/// A pipe whose reader has closed it.
fn closed_pipe() -> PipeWriter {
    let (reader, mut writer) = pipe().unwrap();
    drop(reader);
    // A process that another test is starting briefly inherits the reader.
    eventually("the pipe is closed", || writer.write(b"x").is_err());
    writer
}

/// A file on which every write fails for lack of space. Only Linux has one.
fn full_disk() -> Option<Stdio> {
    cfg!(target_os = "linux").then(|| File::options().write(true).open("/dev/full").unwrap().into())
}

/// A pipe that is full and has a reader that does not read.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = pipe().unwrap();
    let flags = fcntl_getfl(&writer).unwrap();
    fcntl_setfl(&writer, flags | OFlags::NONBLOCK).unwrap();
    while writer.write(&[b'x'; 4096]).is_ok() {}
    fcntl_setfl(&writer, flags).unwrap();
    (reader, writer)
}

/// Starts a node with these output streams, writes some keys, and gives its exit code after SIGTERM.
fn exit_code_of_node(output: Stdio, error: Stdio, log: &[&str]) -> Option<i32> {
    let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
    let mut command = d_engine(&["serve", "--exit-with-parent", "--id", "1", "--listen", &address, "--data"]);
    let command = command.arg(dir.path()).args(log).stdin(Stdio::piped()).stdout(output).stderr(error);
    let mut node = command.spawn().unwrap();
    let put = |key: u32| run(&["put", &key.to_string(), "v", "--timeout", "30", "--endpoints", &address]);
    eventually("it takes writes", || put(0).code == 0);
    (1..20).for_each(|key| drop(put(key).ok()));
    signal("TERM", &[node.id()]);
    let mut status = None;
    eventually("it ends", || {
        status = node.try_wait().unwrap();
        status.is_some()
    });
    status.unwrap().code()
}

#[test]
fn a_node_serves_and_ends_in_order_whatever_becomes_of_its_output() {
    let (reader, full) = full_pipe();
    let closed = closed_pipe();
    let mut cases: Vec<(&str, Stdio, Stdio)> = vec![
        ("a closed pipe", closed.try_clone().unwrap().into(), closed.into()),
        ("a full pipe", full.try_clone().unwrap().into(), full.into()),
    ];
    cases.extend(full_disk().zip(full_disk()).map(|(output, error)| ("a full disk", output, error)));
    std::thread::scope(|scope| {
        for (what, output, error) in cases {
            scope.spawn(move || {
                assert_eq!(exit_code_of_node(output, error, &["--log=d_engine=trace"]), Some(0), "{what}");
            });
        }
    });
    drop(reader);
}

#[test]
fn a_local_cluster_outlives_the_reader_of_its_output() {
    let dir = tempfile::tempdir().unwrap();
    let endpoint = free_address();
    let (_, port) = endpoint.rsplit_once(':').unwrap();
    let mut up = d_engine(&["up", "--nodes", "1", "--port", port, "--data", dir.path().join("up").to_str().unwrap()]);
    let mut up = up.stdout(closed_pipe()).stderr(Stdio::null()).spawn().unwrap();
    eventually("it takes writes", || run(&["put", "k", "v", "--timeout", "2", "--endpoints", &endpoint]).code == 0);
    assert!(up.try_wait().unwrap().is_none(), "it goes on");
    signal("INT", &[up.id()]);
    assert!(up.wait().unwrap().success());
}

#[test]
fn a_json_log_is_nothing_but_json_and_names_start_leader_and_end() {
    let dir = tempfile::tempdir().unwrap();
    let files = ["out", "err"].map(|name| dir.path().join(name));
    let [out, err] = files.clone().map(|path| File::create(path).unwrap());
    assert_eq!(exit_code_of_node(out.into(), err.into(), &["--log-json", "--log=info"]), Some(0));
    let text = files.map(|path| read_to_string(path).unwrap()).concat();
    let lines: Vec<Value> = text.lines().map(json).collect();
    assert!(lines.iter().all(|line| line["timestamp"].as_str().is_some_and(|time| time.ends_with('Z'))), "{lines:?}");
    for part in ["node 1 listens on", "is bootstrapping a NEW cluster", "node 1 leads in term", "node 1 has stopped"] {
        let said = |line: &Value| line["fields"]["message"].as_str().is_some_and(|text| text.contains(part));
        assert!(lines.iter().any(said), "{part:?} is not in {lines:?}");
    }
    let damaged = d_engine(&["serve", "--log-json", "--id", "zero"]).output().unwrap();
    let error = json(str::from_utf8(&damaged.stderr).unwrap());
    assert!(error["error"].as_str().unwrap().contains("node.id"), "{error}");
}

#[test]
fn every_node_names_each_new_leader() {
    let cluster = Cluster::start();
    let term = || {
        let shown = cluster.run(&["leader", "show", "-o", "plain"]).ok();
        let fields: Vec<u64> = shown.split('\t').filter_map(|field| field.parse().ok()).collect();
        (fields[0], fields[1])
    };
    let (old, _) = term();
    eventually("another node leads", || {
        cluster.run(&["leader", "transfer", &(old % 3 + 1).to_string()]);
        term().0 != old
    });
    let (leader, term) = term();
    for server in &cluster.servers {
        let line = server.wait_for_line(&format!("node {leader} leads in term {term}"));
        assert!(line.starts_with("20") && line.contains("Z "), "a time is missing: {line}");
    }
}

#[test]
fn a_node_says_on_which_port_it_listens() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), 1, "127.0.0.1:0", &[]);
    let line = server.wait_for_line("listens on");
    let address =
        line.split(' ').find_map(|word| word.strip_suffix(',').filter(|word| word.starts_with("127."))).unwrap();
    assert!(!address.ends_with(":0"), "{line}");
    server.wait_for_line("leads in term");
    run(&["put", "k", "v", "--endpoints", address]).ok();
    assert!(!server.has_printed("WARNING"), "it is where it says");
}

#[test]
fn a_lost_answer_is_a_failure_with_an_exit_code_of_its_own() {
    let server = Server::temporary();
    server.run_with_input(&["put", "k"], b"value").ok();
    let to = |output: Stdio, arguments: &[&str]| -> common::Ran {
        let mut command = d_engine(&[arguments, &["--endpoints", &server.address]].concat());
        command.stdout(output).stderr(Stdio::piped()).spawn().unwrap().wait_with_output().unwrap().into()
    };
    if full_disk().is_some() {
        let full = || full_disk().unwrap();
        for arguments in [
            &["get", "k"][..],
            &["put", "l", "v"],
            &["range", "-o", "json"],
            &["status"],
            &["member", "list"],
            &["--help"],
            &["--version"],
        ] {
            let ran = to(full(), arguments);
            assert!(ran.code == 5 && ran.err.contains("No space left on device"), "{arguments:?}: {ran:?}");
        }
        assert_eq!(server.run(&["get", "l"]).ok(), "v", "what was asked for is done");
        assert_eq!(
            to(full(), &["get", "missing", "-o", "json"]).code,
            3,
            "the key is missing wherever the answer goes"
        );
    }
    // As with `head`, which has what it wanted.
    let ran = to(closed_pipe().into(), &["range"]);
    assert_eq!((ran.code, ran.err.as_str()), (0, ""));
    let ran = to(closed_pipe().into(), &["get", "missing", "-o", "json"]);
    assert_eq!(ran.code, 3);
    let ran = to(closed_pipe().into(), &["watch", "--from", "1"]);
    assert_eq!(ran.code, 0, "a watch that nobody reads ends");
}
