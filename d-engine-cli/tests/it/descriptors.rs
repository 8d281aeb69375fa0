//! Clients that exhaust the connection limit block neither a node's storage nor its peers.
#![cfg(target_os = "linux")]

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use crate::common::{self, Server, eventually, free_address, members, run};

const LIMIT: u32 = 128;
const CONNECTIONS: usize = 200;

/// The binary with a hard limit of file descriptors.
fn limited() -> Command {
    let mut command = Command::new("sh");
    let run = format!("ulimit -n {LIMIT}; exec \"$0\" \"$@\"");
    command.args(["-c", &run, env!("CARGO_BIN_EXE_d-engine")]).env_remove("RUST_LOG");
    command
}

/// Connections that have begun as those of gRPC clients, and say nothing more.
fn idle_clients(address: &str) -> Vec<TcpStream> {
    let connect = |_| {
        let mut client = TcpStream::connect(address).unwrap();
        // Those that are refused may be closed already.
        let _ = client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0");
        client
    };
    (0..CONNECTIONS).map(connect).collect()
}

/// What the node answers to a request for a path.
fn ask(address: &str, path: &str) -> String {
    let mut client = TcpStream::connect(address).unwrap();
    client.set_read_timeout(Some(common::PATIENCE)).unwrap();
    client.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
    let mut said = Vec::new();
    client.read_to_end(&mut said).unwrap();
    String::from_utf8_lossy(&said).into_owned()
}

#[test]
fn idle_clients_leave_descriptors_to_the_log_and_to_other_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let addresses: Vec<String> = (0..3).map(|_| free_address()).collect();
    let founders = members(&addresses);
    let start = |id: usize| {
        let (id, data) = (id.to_string(), dir.path().join(id.to_string()));
        let settings = ["storage.segment_bytes_max=1048576", "snapshot.entries=50", "snapshot.max_entries_behind=10"];
        let settings = settings.iter().flat_map(|setting| ["--set", setting]);
        let more: Vec<&str> = ["--id", &id, "--peers", &founders].into_iter().chain(settings).collect();
        Server::start_as(limited(), &data, &addresses[id.parse::<usize>().unwrap() - 1], &more)
    };
    let mut servers: Vec<Server> = (1..=3).map(start).collect();
    servers.iter().for_each(|server| drop(server.wait_for_line("leads")));
    let leader = servers[0].run(&["leader", "show", "-o", "plain"]).ok();
    let follower = if leader.starts_with("3\t") { 2 } else { 3 };

    // A client that is connected already goes on.
    let endpoints = addresses.join(",");
    let options = ["--clients", "1", "--rate", "20", "--value-size", "100000", "--keys", "5", "--duration", "4"];
    let load = [&["bench", "--works", "put", "--rounds", "1", "--endpoints", &endpoints], &options[..]].concat();
    let mut load = common::d_engine(&load).stdout(std::process::Stdio::null()).spawn().unwrap();
    eventually("the load writes", || !["", "0"].contains(&servers[0].run(&["range", "--count"]).out.trim()));
    let clients: Vec<_> = addresses.iter().map(|address| idle_clients(address)).collect();
    let refused = ask(&addresses[0], "/status.json");
    assert!(refused.contains("no file descriptors left"), "a refused client gets the reason: {refused}");
    assert!(ask(&addresses[0], "/healthz").contains("200 OK"), "a probe does not take the node for dead");

    // Another node gets in although clients hold everything that they can.
    servers.remove(follower - 1).kill();
    let again = start(follower);
    again.wait_for_line("leads");
    assert!(load.wait().unwrap().success());
    drop(clients);
    eventually("everybody serves", || {
        addresses.iter().all(|address| run(&["put", "k", "v", "--timeout", "2", "--endpoints", address]).code == 0)
    });
}
