//! Nodes that have wrong addresses or bootstrap a cluster by mistake cause warnings, and `status` detects them.

use crate::common::{Cluster, Server, eventually, free_address, json, run};

#[test]
fn a_node_that_founds_a_cluster_of_one_says_so_once() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::leading(dir.path(), 1, &free_address());
    let said = server.wait_for_line("is bootstrapping a NEW cluster");
    let status = server.json(&["status"]);
    assert!(said.contains(status["cluster"].as_str().unwrap()), "{said}");
    assert!(said.contains("member of an existing cluster"), "{said}");
    let address = server.address.clone();
    assert_eq!(server.terminate(), 0);
    let again = Server::leading(dir.path(), 1, &address);
    assert!(!again.has_printed("bootstrapping") && !again.has_printed("WARNING"));
}

#[test]
fn addresses_that_differ_from_the_membership_are_named() {
    let mut cluster = Cluster::start();
    cluster.servers.remove(2).kill();
    let moved = free_address();
    let old = cluster.addresses.clone();
    cluster.addresses[2].clone_from(&moved);
    let third = cluster.node(3);
    let note = third.wait_for_line("--peers does not change its membership");
    assert!(note.contains(&format!("node 3 is at {}, not {moved}", old[2])), "{note}");
    let note = third.wait_for_line("Other nodes switch to the new address");
    assert!(note.contains(&old[2]) && note.contains(&moved), "{note}");

    let everyone = format!("{},{},{moved}", old[0], old[1]);
    let status = run(&["status", "--endpoints", &everyone]);
    assert!(!status.out.contains("unreachable") && status.out.contains(&moved), "{status:?}");
}

#[test]
fn status_does_not_count_a_node_of_another_cluster() {
    let mut cluster = Cluster::start();
    cluster.servers.remove(2).kill();
    let alone = tempfile::tempdir().unwrap();
    // At the address of a member, an empty node would not bootstrap a cluster.
    Server::leading(alone.path(), 3, "127.0.0.1:0").kill();
    let _stranger = Server::leading(alone.path(), 3, &cluster.addresses[2]);
    eventually("two of three count", || {
        let status = cluster.run(&["status"]);
        assert_eq!(status.code, 1, "{status:?}");
        status.out.contains("belongs to another cluster") && status.err.contains("2 of 3 voters available, quorum is 2")
    });
    let status = cluster.run(&["status"]).failed(1, "different clusters");
    assert!(status.err.contains(&cluster.addresses[2]), "{status:?}");
    let status = cluster.run(&["status", "-o", "json"]);
    let found = json(&status.out);
    assert_ne!(found["nodes"][2]["cluster"], found["cluster"], "{status:?}");
    assert_eq!(found["nodes"][2]["counts"], false, "{status:?}");
}

#[test]
fn status_says_when_another_node_answers_at_a_members_address() {
    let mut cluster = Cluster::start();
    cluster.servers.remove(2).kill();
    cluster.servers.remove(1).kill();
    cluster.addresses.swap(1, 2);
    let second = cluster.node(2);
    second.wait_for_line("leads");
    eventually("status tells them apart", || {
        let status = cluster.servers[0].run(&["status"]);
        status.out.contains("identifies as node 2, expected node 3") && status.err.contains("2 of 3 voters available")
    });
}
