//! `config init`, `check` and `explain`, and `serve --check`.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::common::{Ran, Server, d_engine, free_address, json, run, run_with_input};

#[test]
fn a_commented_file_has_no_mistakes_and_is_never_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    let file = file.to_str().unwrap();
    assert!(run(&["config", "check", file]).failed(2, "cannot read ").err.contains("try: d-engine config init "));
    run(&["config", "init", "--set", "node.id=3", file]).ok();
    assert_eq!(fs::metadata(file).unwrap().mode() & 0o777, 0o600);
    let text = fs::read_to_string(file).unwrap();
    assert!(text.contains("\nid = 3\n") && text.contains("\n#heartbeat_interval_ms = 100\n"), "{text}");
    assert!(text.contains("\nautomatic = true\n"), "{text}");
    run(&["config", "init", file]).failed(1, "already exists");
    assert_eq!(fs::read_to_string(file).unwrap(), text);
    assert!(run(&["config", "check", file]).ok().contains("is valid: it sets 2 of "));

    let printed = run(&["config", "init"]).ok();
    assert_eq!(printed.replace("#id = 1", "id = 3").trim_end(), text.trim_end());
    run_with_input(&["config", "check", "-"], printed.as_bytes()).ok();
}

#[test]
fn all_mistakes_are_shown_with_line_and_caret() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    let text = "[raft]\nheartbeat_interval_ms = 400\nlease_reads = yes\n[limits]\n\tmax_conections = 9\n";
    fs::write(&file, text).unwrap();
    run(&["config", "check", file.to_str().unwrap()])
        .failed(2, "    3 | lease_reads = yes\n      |               ^^^\n");
    fs::write(&file, text.replace("yes", "true")).unwrap();
    let ran = run(&["config", "check", file.to_str().unwrap()]).failed(2, "has 2 errors");
    for part in [
        "must be at least 3 heartbeat intervals (3 × 400 ms), found 500 ms",
        "did you mean limits.max_connections?",
        "    5 | \tmax_conections = 9\n      | \t^^^^^^^^^^^^^^\n",
    ] {
        assert!(ran.err.contains(part), "missing: {part}\n{}", ran.err);
    }
}

#[test]
fn each_value_is_explained_with_its_origin() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    fs::write(&file, "[raft]\nheartbeat_interval_ms = 50\n").unwrap();
    let file = file.to_str().unwrap();
    let explain = |more: &[&str]| -> Ran {
        let command = [&["config", "explain", "--config", file, "--set", "node.id=3"], more].concat();
        d_engine(&command).env("D_ENGINE__RAFT__LEASE_READS", "true").output().unwrap().into()
    };
    let rows = explain(&["-o", "plain"]).ok();
    for row in [
        format!("raft.heartbeat_interval_ms\t50\t{file}:2\t100"),
        "raft.lease_reads\ttrue\tD_ENGINE__RAFT__LEASE_READS\tfalse".to_owned(),
        "node.id\t3\tflag\t1".to_owned(),
        "snapshot.kept\t2\tdefault\t".to_owned(),
    ] {
        assert!(rows.lines().any(|line| line == row), "missing: {row}\n{rows}");
    }
    let section = explain(&["raft", "-o", "plain"]).ok();
    assert!(section.lines().all(|line| line.starts_with("raft.")), "{section}");

    let one = explain(&["heartbeat_interval_ms"]).ok();
    for part in [
        "raft.heartbeat_interval_ms = 50, source: ",
        "node.toml:2",
        "milliseconds, 1 or more",
        "D_ENGINE__RAFT__HEARTBEAT",
    ] {
        assert!(one.contains(part), "missing: {part}\n{one}");
    }
    let one = json(&explain(&["storage.tail_bytes", "-o", "json"]).ok());
    assert_eq!((&one["default"], &one["unit"]), (&"16777216".into(), &"bytes".into()));
    explain(&["raft.heartbeet"]).failed(2, "did you mean raft.heartbeat_interval_ms?");
}

/// `serve --check` of a directory.
fn check(dir: &Path, address: &str, more: &[&str]) -> Ran {
    run(&[&["serve", "--check", "--data", dir.to_str().unwrap(), "--listen", address], more].concat())
}

#[test]
#[cfg(feature = "etcd")]
fn a_check_covers_every_port() {
    let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
    check(dir.path(), &address, &["--etcd-listen", &address]).failed(1, "--etcd-listen");
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    let http = format!("http.listen={}", held.local_addr().unwrap());
    check(dir.path(), &address, &["--set", &http]).failed(1, "--set http.listen");
    let etcd = ["--etcd-listen", "127.0.0.1:0", "--etcd-cert-file", "no.pem", "--etcd-key-file", "no.key"];
    check(dir.path(), &address, &etcd).failed(1, "no.pem");
    assert!(check(dir.path(), &address, &etcd[..2]).ok().contains("; etcd port 127.0.0.1:0, TLS off"));
}

#[test]
fn a_start_is_checked_without_starting_or_making_anything() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("n1");
    let said = check(&data, &free_address(), &[]).ok();
    assert!(said.contains("node 1 can start") && said.contains("a new directory (file)"), "{said}");
    assert!(!data.exists());

    let server = Server::alone(&data);
    let ran = check(&data, &server.address, &["--tls-cert", "no.pem", "--tls-key", "no.key", "--tls-ca", "no-ca.pem"]);
    assert!(!ran.failed(1, "no.pem").err.contains("in use"));
    let ran = check(&data, &server.address, &[]);
    assert!(ran.err.contains("IDs were not checked") && ran.err.contains(&server.address), "{ran:?}");
    assert!(ran.ok().contains("valid for a restart"));
    let twice = format!("--set=http.listen={}", server.address.replace("127.0.0.1", "0.0.0.0"));
    check(&data, &server.address, &[&twice]).failed(1, "2 problems prevent node 1 from starting");
    check(&dir.path().join("other"), &server.address, &[]).failed(1, "cannot listen on");
    server.run(&["put", "k", "v"]).ok();
    assert_eq!(server.terminate(), 0);

    check(&data, &free_address(), &["--id", "2"]).failed(1, "belongs to node 1");
    check(&data, &free_address(), &["--engine", "mem"])
        .failed(2, "uses the \"file\" storage engine, but \"mem\" is configured");
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    check(&data, &held.local_addr().unwrap().to_string(), &[]).failed(1, "cannot listen on");
    assert!(check(&data, &free_address(), &[]).ok().contains("(file)"));
    fs::write(data.join("log/hard_state"), "damaged").unwrap();
    check(&data, &free_address(), &[]).failed(1, "hard_state");
}

#[cfg(feature = "rocksdb")]
#[test]
fn the_values_of_the_options_of_rocksdb_are_checked() {
    let check = |option| run(&["config", "check", "--set", "storage.engine=rocksdb", "--set", option]);
    check("storage.options.write_buffer_size=64MiB").ok();
    check("storage.options.write_buffer_size=64MB").failed(2, "write_buffer_size must be a number of bytes");
    check("storage.options.compression=gzip").failed(2, "compression must be none, lz4 or zstd");
}

#[cfg(target_os = "linux")]
#[test]
fn the_manual_sets_the_backup_url_in_a_generated_and_in_the_packaged_file() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let page = fs::read_to_string(root.join("docs/continuous-backup.md")).unwrap();
    let (_, section) = page.split_once("## Turn it on").unwrap();
    let block = section.split("```").nth(1).unwrap();
    let edits = Vec::from_iter(block.lines().filter(|line| line.contains("d-engine.toml"))).join("\n");
    for text in [run(&["config", "init"]).ok(), fs::read_to_string(root.join("deploy/debian/d-engine.toml")).unwrap()] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        fs::write(path, text).unwrap();
        let script = edits.replace("/etc/d-engine/d-engine.toml", path);
        let script = script.replace("d-engine config", concat!("'", env!("CARGO_BIN_EXE_d-engine"), "' config"));
        for _ in ["once", "again"] {
            Ran::from(std::process::Command::new("sh").args(["-ec", &script]).output().unwrap()).ok();
            assert!(
                run(&["config", "explain", "backup.url", "--config", path, "-o", "plain"]).ok().contains("\tfile:///")
            );
        }
    }
}
