//! Empty and removed nodes reject clients with advice that fits the situation.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::common::{Cluster, Server, eventually, free_address};

/// Restarts a member with an empty data directory.
fn wipe(cluster: &mut Cluster, id: usize) {
    cluster.servers.remove(id - 1).kill();
    std::fs::remove_dir_all(cluster.data(id)).unwrap();
    let empty = cluster.node(id);
    cluster.servers.insert(id - 1, empty);
}

fn voters(cluster: &Cluster) -> Vec<String> {
    let list = cluster.run(&["member", "list", "-o", "plain"]).out;
    list.lines().filter(|line| line.contains("\tvoter\t")).map(|line| line[..1].to_owned()).collect()
}

#[test]
fn an_empty_first_endpoint_denies_no_key_and_holds_up_no_command() {
    let mut cluster = Cluster::start();
    cluster.run(&["put", "k", "v", "--timeout", "30"]).ok();
    wipe(&mut cluster, 1);
    cluster.servers[0].wait_for_line("member replace 1 1");
    cluster.servers[0].run(&["get", "k", "--local", "--timeout", "1"]).failed(1, "data directory is empty");
    cluster.run(&["put", "k", "w", "--timeout", "30"]).ok();
    cluster.run(&["status"]).failed(1, "node 1: this node's data directory is empty");
    assert!(cluster.run(&["doctor"]).out.contains("d-engine member replace 1 1"));
    cluster.run(&["member", "replace", "1", "1", "--timeout", "30"]).ok();
    assert_eq!(cluster.servers[0].run(&["get", "k", "--local"]).ok(), "w");
}

#[test]
fn two_lost_volumes_call_for_a_recovery() {
    let mut cluster = Cluster::start();
    cluster.run(&["put", "k", "v", "--timeout", "30"]).ok();
    wipe(&mut cluster, 2);
    wipe(&mut cluster, 3);
    let status = cluster.run(&["status"]).failed(1, "2 of 3 voters lost their data");
    assert!(status.err.contains("try: d-engine recover"), "{status:?}");
    let doctor = cluster.run(&["doctor"]).out;
    assert!(doctor.contains("d-engine recover") && !doctor.contains("member replace"), "{doctor}");
    cluster.servers[1].wait_for_line("d-engine recover");
}

#[test]
fn a_dead_member_is_replaced_by_a_node_that_has_already_joined() {
    let mut cluster = Cluster::start();
    cluster.servers.remove(2).kill();
    let new = Server::start(&cluster.data(4), 4, &free_address(), &["--join", &cluster.addresses[0]]);
    eventually("node 4 votes", || voters(&cluster).len() == 4);
    cluster.run(&["member", "replace", "3", "4", &new.address, "--timeout", "30"]).ok();
    eventually("node 3 is gone", || voters(&cluster) == ["1", "2", "4"]);
}

#[test]
fn a_redirect_is_not_a_failed_write() {
    let cluster = Cluster::with_stable_leader();
    cluster.make_leader(3);
    cluster.servers[0].run(&["get", "k"]);
    let redirects = || {
        let mut stream = TcpStream::connect(&cluster.addresses[0]).unwrap();
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").unwrap();
        let mut metrics = String::new();
        stream.read_to_string(&mut metrics).unwrap();
        assert!(metrics.contains("d_engine_raft_has_leader"), "{metrics}");
        let is_counted = |line: &&str| line.contains("\"not_leader\"") && !line.ends_with(" 0");
        metrics.lines().find(is_counted).map(str::to_owned)
    };
    cluster.run(&["put", "k", "v", "--timeout", "30"]).ok();
    assert_eq!(redirects(), None);
}

#[cfg(feature = "etcd")]
#[test]
fn the_etcd_port_is_open_only_while_its_node_is_a_member() {
    let directory = tempfile::tempdir().unwrap();
    let (first, etcd) = (free_address(), free_address());
    let is_open = || TcpStream::connect(&etcd).is_ok();
    let flags = ["--join", &first, "--etcd-listen", &etcd];
    let _second = Server::start(&directory.path().join("n2"), 2, &free_address(), &flags);
    eventually("the port is closed before the node joins", || !is_open());
    let first = Server::leading(&directory.path().join("n1"), 1, &first);
    eventually("the port opens", is_open);
    eventually("node 2 votes", || first.run(&["member", "list"]).out.matches("voter").count() == 2);
    first.run(&["member", "remove", "2", "--timeout", "30"]).ok();
    eventually("the port closes", || !is_open());
}
