//! `up`: a cluster runs until it is interrupted, and restarts from its directory.

use std::net::TcpListener;
use std::path::Path;

use d_engine_harness::processes::free_ports;

use crate::common::{Program, Ran, children_of, d_engine, eventually, is_alive, run, signal};

/// The first of three free ports in a row, that no other test here is given.
fn first_port() -> String {
    loop {
        let ports = free_ports(3).unwrap();
        if ports[0] + 1 == ports[1] && ports[1] + 1 == ports[2] {
            return ports[0].to_string();
        }
    }
}

/// A running `up`; its nodes end with it.
struct Up {
    program: Program,
    endpoints: String,
}

impl Up {
    fn start(data: &Path, more: &[&str]) -> Self {
        let program = Program::start(d_engine(&[&["up", "--data", data.to_str().unwrap()], more].concat()));
        let endpoints = program.wait_for_line("D_ENGINE_ENDPOINTS=").split_once('=').unwrap().1.to_owned();
        Self { program, endpoints }
    }

    fn run(&self, arguments: &[&str]) -> Ran {
        run(&[arguments, &["--endpoints", &self.endpoints]].concat())
    }

    /// Ctrl-C.
    fn interrupt(mut self) {
        assert_eq!(self.program.end_by("INT"), 0);
        assert!(self.program.wait_for_line("all nodes have stopped").contains("d-engine up --data"));
    }
}

#[test]
fn a_cluster_comes_up_ends_cleanly_and_comes_up_again_with_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("cluster");
    let up = Up::start(&data, &["--port", &first_port()]);
    assert_eq!(up.endpoints.split(',').count(), 3);
    up.run(&["put", "k", "v"]).ok();
    let pids = children_of(up.program.pid());
    assert_eq!(pids.len(), 3);
    let second = run(&["up", "--data", data.to_str().unwrap()]);
    second.failed(1, "is already running");
    up.interrupt();
    assert!(pids.iter().all(|pid| !is_alive(*pid)), "no node is left");

    let data = data.to_str().unwrap();
    run(&["up", "--data", data, "--nodes", "5"]).failed(2, "was created with 3 nodes");
    run(&["up", "--data", data, "--engine", "mem"]).failed(2, "was created with the \"file\" storage engine");

    let up = Up::start(Path::new(data), &[]);
    assert_eq!(up.run(&["get", "k"]).ok(), "v");
    up.interrupt();
}

#[test]
fn a_cluster_comes_up_again_after_a_member_was_removed() {
    let directory = tempfile::tempdir().unwrap();
    let up = Up::start(directory.path(), &["--port", &first_port()]);
    up.run(&["put", "k", "v"]).ok();
    up.run(&["member", "remove", "1"]).ok();
    up.interrupt();
    let up = Up::start(directory.path(), &[]);
    assert_eq!(up.run(&["get", "k"]).ok(), "v");
    up.interrupt();
}

#[test]
fn a_cluster_with_access_control_comes_up_again_without_a_token() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("cluster");
    let token = directory.path().join("admin.token");
    let token = token.to_str().unwrap();
    let up = Up::start(&data, &["--port", &first_port()]);
    up.run(&["put", "k", "v"]).ok();
    up.run(&["member", "remove", "1"]).ok();
    up.run(&["access", "on", "--token-out", token]).ok();
    up.interrupt();
    let up = Up::start(&data, &[]);
    up.program.wait_for_line("D_ENGINE_TOKEN=");
    assert_eq!(up.run(&["get", "k", "--token-file", token]).ok(), "v");
    up.interrupt();
}

#[test]
fn a_node_that_dies_is_reported_and_not_started_again() {
    let directory = tempfile::tempdir().unwrap();
    let up = Up::start(directory.path(), &["--port", &first_port(), "--engine", "mem"]);
    let pids = children_of(up.program.pid());
    signal("KILL", &pids[..1]);
    up.program.wait_for_line("will not be restarted");
    eventually("the other two serve", || up.run(&["put", "k", "v"]).code == 0);
    assert_eq!(children_of(up.program.pid()).len(), 2);
    up.interrupt();
}

#[test]
fn a_port_in_use_and_a_strange_directory_are_refused_before_anything_starts() {
    let directory = tempfile::tempdir().unwrap();
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = held.local_addr().unwrap().port().to_string();
    let data = directory.path().join("new");
    run(&["up", "--data", data.to_str().unwrap(), "--port", &port]).failed(1, "node 1 cannot listen on 127.0.0.1:");
    assert!(!data.join("n1").exists());
    std::fs::write(directory.path().join("mine"), "mine").unwrap();
    run(&["up", "--data", directory.path().to_str().unwrap()]).failed(1, "does not contain a cluster");
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 2);
}

#[cfg(feature = "sled")]
#[test]
fn a_cluster_stays_with_the_storage_engine_that_it_was_made_with() {
    let directory = tempfile::tempdir().unwrap();
    let up = Up::start(directory.path(), &["--port", &first_port(), "--engine", "sled"]);
    up.run(&["put", "k", "v"]).ok();
    up.interrupt();
    let up = Up::start(directory.path(), &[]);
    assert_eq!(up.run(&["get", "k"]).ok(), "v");
    up.interrupt();
}
