//! Cluster commands: members join, leave and take over leadership, and `status` shows the current state.

use crate::common::{Cluster, Server, eventually, free_address, run};

#[test]
fn nodes_join_lead_and_leave_by_commands() {
    let dir = tempfile::tempdir().unwrap();
    let one = Server::alone(&dir.path().join("n1"));
    one.run(&["put", "k", "v"]).ok();
    assert!(one.run(&["snapshot", "make"]).ok().contains("snapshot up to entry"));
    let join = |id: u64| {
        let data = dir.path().join(format!("n{id}"));
        let server = Server::start(&data, id, &free_address(), &["--join", &one.address]);
        server.wait_for_line("leads");
        server
    };
    let (two, three) = (join(2), join(3));
    eventually("all three vote", || {
        let list = one.run(&["member", "list", "-o", "plain"]).ok();
        list.lines().filter(|line| line.contains("\tvoter\t")).count() == 3
    });
    assert_eq!(three.run(&["get", "k"]).ok(), "v");

    let waiting = Server::start(&dir.path().join("n4"), 4, &free_address(), &["--join", "127.0.0.1:1"]);
    two.run(&["member", "add", "4", &waiting.address, "--timeout", "30"]).ok();
    assert_eq!(waiting.run(&["get", "k"]).ok(), "v");
    two.run(&["member", "remove", "4"]).ok();

    // A machine under load may not take over in time: then the old leader goes on.
    eventually("node 2 leads", || {
        one.run(&["leader", "transfer", "2"]);
        one.run(&["leader", "show", "-o", "plain"]).out.starts_with("2\t")
    });
    // Who has lost the answer asks again.
    assert_eq!(one.run(&["member", "add", "3", &three.address]).ok(), "node 3 is now a voter");
    one.run(&["member", "remove", "9"]).ok();
    one.run(&["leader", "transfer", "9"]).failed(1, "the target node is not a voter");

    let stranger = Server::alone(&dir.path().join("n5"));
    one.run(&["member", "add", "1", &stranger.address]).failed(1, "belongs to cluster");
    stranger.run(&["member", "remove", "1"]).failed(1, "node 1 is the last voter");
    assert_eq!(run(&["serve", "--join", "a:1", "--peers", "1=a:1"]).code, 2, "one founds a cluster or joins one");
}

#[test]
fn adding_a_learner_succeeds_and_reports_whether_the_node_votes() {
    let dir = tempfile::tempdir().unwrap();
    let one = Server::alone(&dir.path().join("n1"));
    let add = |node: &Server| one.run(&["member", "add", "2", &node.address, "--learner", "--timeout", "30"]);
    let count = |kind: &str| one.run(&["member", "list", "-o", "plain"]).out.matches(kind).count();

    let voter = Server::start(&dir.path().join("voter"), 2, &free_address(), &["--join", &one.address]);
    eventually("node 2 votes", || count("\tvoter\t") == 2);
    let added = add(&voter);
    let warning = added.err.clone();
    assert_eq!(added.ok(), "node 2 is already a voter");
    assert!(warning.contains("member remove 2") && warning.contains("--set cluster.learner=true"), "{warning}");

    // The steps that the warning recommends.
    one.run(&["member", "remove", "2", "--timeout", "30"]).ok();
    drop(voter);
    let flags = ["--join", &one.address, "--set", "cluster.learner=true"];
    let learner = Server::start(&dir.path().join("learner"), 2, &free_address(), &flags);
    eventually("node 2 is a learner", || count("\tlearner\t") == 1);
    let added = add(&learner);
    assert_eq!(added.err, "");
    assert_eq!(added.ok(), "node 2 is a learner");
}

#[test]
fn a_replaced_learner_stays_a_learner() {
    let dir = tempfile::tempdir().unwrap();
    let one = Server::temporary();
    let start = |name, id| Server::start(&dir.path().join(name), id, &free_address(), &["--join", &free_address()]);
    one.run(&["member", "add", "2", &start("first", 2).address, "--learner", "--timeout", "30"]).ok();
    for (name, id) in [("same", 2), ("other", 3)] {
        let node = start(name, id);
        for _retry in 0..2 {
            let replaced =
                one.run(&["member", "replace", "2", &id.to_string(), &node.address, "--force", "--timeout", "30"]);
            assert!(replaced.err.contains(&format!("member promote {id}")), "{replaced:?}");
            assert_eq!(replaced.ok(), format!("node {id} is a learner"));
            eventually("it has caught up", || node.run(&["get", "k"]).code == 3);
        }
    }
    one.run(&["put", "k", "v"]).ok();
}

#[test]
fn a_node_that_answers_and_takes_no_part_does_not_count() {
    let mut cluster = Cluster::start();
    assert_eq!(cluster.servers.remove(2).terminate(), 0);
    // With an empty directory it is another node to the others, and has no vote.
    std::fs::remove_dir_all(cluster.data(3)).unwrap();
    let third = cluster.node(3);
    eventually("it is seen through", || {
        let status = cluster.run(&["status"]);
        status.out.contains("does not belong to a cluster")
            && status.err.contains("one failure would stop writes: 2 of 3 voters available")
            && status.code == 1
    });
    third.kill();
}

#[test]
fn removed_members_do_not_count_at_any_node() {
    let cluster = Cluster::start();
    cluster.make_leader(3);
    cluster.run(&["member", "remove", "2"]).ok();
    let count = || cluster.run(&["member", "list", "-o", "plain"]).ok().lines().count();
    assert_eq!(count(), 2, "every node knows at once");
    cluster.run(&["member", "remove", "1"]).ok();
    assert_eq!(count(), 1);
    let status = cluster.run(&["status"]);
    assert!(status.code == 0 && status.err.contains("1 of 1 voters available"), "{status:?}");
    assert!(status.out.contains("not a member of this cluster"), "{status:?}");
}

#[test]
fn without_a_quorum_status_fails_and_stale_members_are_listed_only_with_a_flag() {
    let mut cluster = Cluster::start();
    cluster.servers.truncate(1);
    let one = &cluster.servers[0];
    eventually("the loss is noticed", || {
        let status = one.run(&["status"]);
        status.code == 1 && status.err.contains("quorum is")
    });
    let list = one.run(&["member", "list", "--timeout", "1"]).failed(1, "");
    assert!(list.err.contains(&format!("d-engine member list --local --endpoints {}", one.address)), "{list:?}");
    assert_eq!(one.run(&["member", "list", "--local", "-o", "plain"]).ok().lines().count(), 3);
}
