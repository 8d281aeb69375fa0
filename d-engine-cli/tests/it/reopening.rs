//! `serve` reopens a store that a passing fault has stopped, and responds to probes while it waits.
#![cfg(all(target_os = "linux", target_env = "gnu", any(feature = "redb", feature = "rocksdb", feature = "sled")))]

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use rustix::io::Errno;

use crate::common::{NEW_CLUSTER, PATIENCE, Server, d_engine, eventually, free_address, run_with_input};

#[cfg(feature = "redb")]
#[test]
fn redb_is_reopened() {
    is_reopened(&["--engine", "redb", "--set", "storage.cache_bytes=8MiB"]);
}

#[cfg(feature = "rocksdb")]
#[test]
fn rocksdb_is_reopened() {
    is_reopened(&["--engine", "rocksdb", "--set", "storage.options.write_buffer_size=1000000"]);
}

#[cfg(feature = "sled")]
#[test]
fn sled_is_reopened() {
    is_reopened(&["--engine", "sled"]);
}

fn is_reopened(options: &[&str]) {
    let shim = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let library = shim.path().join("reopening.so");
    let fault = shim.path().join("fault");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/reopening.c");
    let compiled = Command::new("cc").args(["-shared", "-fPIC", source, "-ldl", "-o"]).arg(&library).status();
    assert!(compiled.unwrap().success());

    for code in [Errno::DQUOT, Errno::NFILE, Errno::ROFS] {
        let dir = tempfile::tempdir().unwrap();
        let probes = free_address();
        let setting = format!("http.listen={probes}");
        let mut command = d_engine(&[]);
        command.env("LD_PRELOAD", &library).env("FAULT", &fault);
        let mut options = [options, &[NEW_CLUSTER, "--set", &setting]].concat();
        let metrics = cfg!(feature = "etcd").then(free_address);
        options.extend(
            metrics.iter().flat_map(|at| ["--etcd-listen", "127.0.0.1:0", "--etcd-metrics-listen", at.as_str()]),
        );
        let server = Server::start_as(command, &dir.path().join("data"), &free_address(), &options);
        let put = |key: &str, value: &[u8]| {
            run_with_input(&["put", key, "--timeout", "1", "--endpoints", &server.address], value).code == 0
        };
        eventually("the node serves", || put("before", b"kept"));
        // sled labels its directory for the first large value. A fault at that point only pauses the node.
        eventually("the node stores a large value", || put("large", &[b'v'; 10_000]));

        std::os::unix::fs::symlink(code.raw_os_error().to_string(), &fault).unwrap();
        let mut keys = 0..;
        eventually("the node restarts", || {
            put(&keys.next().unwrap().to_string(), &vec![b'v'; 500_000]);
            server.has_printed("restarts")
        });
        server.wait_for_line("will start once");
        wait_for_page(&probes, "/healthz", "200 OK");
        if let Some(metrics) = &metrics {
            wait_for_page(metrics, "/health", "see the node's log");
            wait_for_page(metrics, "/livez", "200 OK");
            wait_for_page(metrics, "/metrics", "etcd_server_has_leader 0");
        }

        std::fs::remove_file(&fault).unwrap();
        eventually("writes resume", || put("after", b"v"));
        assert_eq!(server.run(&["get", "before"]).ok(), "kept");
        metrics.iter().for_each(|metrics| wait_for_page(metrics, "/health", "200 OK"));
    }
}

fn wait_for_page(address: &str, path: &str, text: &str) {
    eventually(&format!("{path} contains {text}"), || probe(address, path).is_ok_and(|page| page.contains(text)));
}

fn probe(address: &str, path: &str) -> std::io::Result<String> {
    let mut client = TcpStream::connect(address)?;
    client.set_read_timeout(Some(PATIENCE))?;
    client.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    client.read_to_string(&mut response).map(|_| response)
}
