//! `serve` reopens a store that a passing fault has stopped, and responds to probes while it waits.
#![cfg(all(target_os = "linux", target_env = "gnu", any(feature = "redb", feature = "rocksdb", feature = "sled")))]

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use rustix::io::Errno;

use crate::common::{PATIENCE, Server, d_engine, eventually, free_address, run_with_input};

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
        let options = [options, &["--set", &setting]].concat();
        let server = Server::start_as(command, &dir.path().join("data"), &free_address(), &options);
        let put = |key: &str, value: &[u8]| {
            run_with_input(&["put", key, "--timeout", "1", "--endpoints", &server.address], value).code == 0
        };
        eventually("the node serves", || put("before", b"kept"));

        std::os::unix::fs::symlink(code.raw_os_error().to_string(), &fault).unwrap();
        let mut keys = 0..;
        eventually("the node restarts", || {
            put(&keys.next().unwrap().to_string(), &vec![b'v'; 500_000]);
            server.has_printed("restarts")
        });
        server.wait_for_line("will start once");
        eventually("http.listen responds", || probe(&probes).is_ok_and(|response| response.contains("200 OK")));

        std::fs::remove_file(&fault).unwrap();
        eventually("writes resume", || put("after", b"v"));
        assert_eq!(server.run(&["get", "before"]).ok(), "kept");
    }
}

fn probe(address: &str) -> std::io::Result<String> {
    let mut client = TcpStream::connect(address)?;
    client.set_read_timeout(Some(PATIENCE))?;
    client.write_all(b"GET /healthz HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    client.read_to_string(&mut response).map(|_| response)
}
