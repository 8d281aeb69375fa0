//! File-backed members that join over real sockets, and are restarted, wiped and caught up by snapshot.
#![cfg(all(feature = "server", feature = "embedded"))]

use d_engine::cluster::MembershipError;
use d_engine::config::Compression;
use d_engine::key_value::Reason;
use d_engine::{Client, ClientError, Node, NodeConfig, Operation};

use crate::support::{
    self, OverTcp, builder, digests_are_equal, eventually, make_leader, purge_beyond, ready, shut_down, until,
    until_voter,
};

struct Cluster {
    nodes: OverTcp,
    compression: Compression,
}

impl std::ops::Deref for Cluster {
    type Target = OverTcp;

    fn deref(&self) -> &OverTcp {
        &self.nodes
    }
}

impl Cluster {
    fn new() -> Self {
        Self { nodes: OverTcp::new(3), compression: Compression::None }
    }

    fn config(&self, id: u64) -> NodeConfig {
        let mut config = self.nodes.config(id);
        config.snapshot.max_entries_behind = 0;
        config.snapshot.compression = self.compression;
        config.storage.segment_bytes_max = 64 << 10;
        config
    }

    /// Starts a node that asks node 1 to be added.
    async fn join(&self, id: u64) -> Node {
        builder(self.config(id).join(self.address(1))).start().await.unwrap()
    }

    /// Node 1 with members 2 to `count`, which have asked it to be added.
    async fn grown(&self, count: u64) -> Vec<Node> {
        let mut nodes = vec![ready(builder(self.config(1))).await];
        for id in 2..=count {
            nodes.push(self.join(id).await);
            until_voter(&nodes[0], id).await;
        }
        nodes
    }

    /// Of three nodes the third loses its directory, and the others purge the log that it would need; gives the leader.
    async fn wipe_third(&self, nodes: &mut Vec<Node>) -> Node {
        nodes.pop().unwrap().shutdown().await.unwrap();
        std::fs::remove_dir_all(self.directory(3)).unwrap();
        // More than one chunk of a snapshot.
        for i in 0..30 {
            eventually(|| nodes[0].put(format!("key{i}"), value(i))).await;
        }
        let leader = nodes.iter().find(|node| node.is_leader()).unwrap_or(&nodes[0]).clone();
        purge_beyond(&leader, 29).await;
        leader
    }

    fn replace_third(&self) -> Operation {
        Operation::Replace { old: 3, node: 3, address: self.address(3).to_owned(), promote: true }
    }
}

/// Repeats an operation, which is refused while the change of the membership before it is in progress.
async fn until_accepted<T, E, F: Future<Output = Result<T, E>>>(mut operate: impl FnMut() -> F) {
    let accepted = async {
        while operate().await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(support::WITHIN, accepted).await.expect("the operation is accepted in time");
}

/// A value of 100,000 bytes, of which one half can be compressed.
fn value(number: u64) -> Vec<u8> {
    let mut random = number + 1;
    let mut byte = || {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        random.to_be_bytes()[0]
    };
    (0..50_000).map(|_| byte()).chain([b'v'; 50_000]).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_join_one_that_runs_and_the_membership_survives_a_restart_of_all() {
    let cluster = Cluster::new();
    let nodes = cluster.grown(3).await;
    eventually(|| nodes[2].put("any", "joined")).await;
    digests_are_equal(&nodes).await;
    for node in &nodes {
        node.snapshot().await.unwrap();
    }
    shut_down(nodes).await;

    // The members are known from the log.
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(builder(cluster.config(id)).start().await.unwrap());
    }
    assert_eq!(eventually(|| nodes[0].get("any")).await.value.unwrap(), "joined");
    eventually(|| nodes[1].put("any", "again")).await;
    for node in &nodes {
        let voters = node.status().members.iter().filter(|member| member.is_voter()).count();
        assert_eq!(voters, 3);
    }
    digests_are_equal(&nodes).await;
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_is_recognised_and_comes_back_through_a_snapshot() {
    let cluster = Cluster::new();
    let mut nodes = cluster.grown(3).await;
    let leader = cluster.wipe_third(&mut nodes).await;
    let client = Client::new([cluster.address(1), cluster.address(2)]).unwrap();

    let third = cluster.join(3).await;
    until("it says that it is another directory", || {
        third.status().failure.is_some_and(|why| why.contains("another data directory"))
    })
    .await;
    let replace = cluster.replace_third();
    eventually(|| client.operate(replace.clone())).await;
    until_voter(&leader, 3).await;
    assert_eq!(eventually(|| third.get("key29")).await.value.unwrap(), value(29));
    until("the failure is over", || third.status().failure.is_none()).await;
    until("the snapshot that brought the purged entries is kept", || third.status().snapshot.is_some()).await;
    nodes.push(third);
    eventually(|| nodes[2].put("any", "3")).await;
    digests_are_equal(&nodes).await;

    let add = Operation::AddLearner { node: 3, address: cluster.address(3).to_owned(), promote: true };
    let voter = eventually(|| client.operate(add.clone())).await;
    assert_eq!(eventually(|| client.operate(replace.clone())).await, voter, "it is a voter already, and stays one");
    let elsewhere =
        Operation::AddLearner { node: 3, address: cluster.address(3).replace("127.0.0.1", "localhost"), promote: true };
    let elsewhere = client.operate(elsewhere).await.unwrap_err();
    assert_eq!(elsewhere, MembershipError::AlreadyMember { node: 3 }.into());
    let nowhere = Operation::AddLearner { node: 9, address: "127.0.0.1:1".into(), promote: true };
    let unreachable = client.operate(nowhere).await.unwrap_err();
    assert!(
        matches!(&unreachable, ClientError::Rejected { why: Reason::Membership(MembershipError::Unreachable { .. }) }),
        "{unreachable}"
    );
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_comes_back_through_a_compressed_snapshot_though_it_makes_none_itself() {
    let mut cluster = Cluster::new();
    cluster.compression = Compression::Lz4;
    let mut nodes = cluster.grown(3).await;
    let leader = cluster.wipe_third(&mut nodes).await;
    cluster.compression = Compression::None;
    nodes.push(cluster.join(3).await);
    let replace = cluster.replace_third();
    eventually(|| leader.operate(replace.clone())).await;
    until_voter(&leader, 3).await;
    until("the snapshot that brought the purged entries is kept", || nodes[2].status().snapshot.is_some()).await;
    let kept = std::fs::read_dir(cluster.directory(3).join("snapshots")).unwrap();
    let files = kept.map(|snapshot| snapshot.unwrap().path().join("snapshot.bin"));
    let sizes: Vec<_> = files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).collect();
    assert!(sizes.iter().any(|size| (1_500_000..2_000_000).contains(size)), "it came as the leader has it: {sizes:?}");
    for number in [0, 29] {
        let got = eventually(|| nodes[2].get(format!("key{number}"))).await;
        assert_eq!(got.value.unwrap(), value(number));
    }
    digests_are_equal(&nodes).await;
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_moves_is_found_at_its_new_address() {
    let cluster = Cluster::new();
    let mut nodes = cluster.grown(2).await;
    nodes.pop().unwrap().shutdown().await.unwrap();
    let mut moved = cluster.config(2).advertise(cluster.address(3));
    moved.node.listen = Some(cluster.address(3).to_owned());
    nodes.push(builder(moved).start().await.unwrap());
    eventually(|| nodes[1].put("any", "from the new place")).await;
    let has_moved = || {
        let status = nodes[0].status();
        status.members.iter().any(|member| member.node == 2 && member.address == cluster.address(3))
    };
    until("the membership has the new address", has_moved).await;
    digests_are_equal(&nodes).await;
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_replays_memberships_in_which_the_leader_had_another_directory_and_address() {
    let cluster = OverTcp::new(4);
    let join = async |id, place, member: &Node| {
        let mut config = cluster.config(place).join(member.listen_address().unwrap());
        config.node.id = id;
        // The log arrives in many steps, each of which must be acknowledged.
        (config.raft.max_inflight_messages, config.raft.max_message_bytes) = (1, 1_000);
        let node = builder(config).start().await.unwrap();
        until_voter(member, id).await;
        node
    };
    let former = ready(builder(cluster.config(1))).await;
    for _ in 0..100 {
        former.put("k", vec![0; 1_000]).await.unwrap();
    }
    let second = join(2, 2, &former).await;
    make_leader(&former, 2).await;
    until_accepted(|| second.remove(1)).await;
    // A removed node ends with that as its error.
    let _ = former.shutdown().await;
    let first = join(1, 4, &second).await;
    make_leader(&second, 1).await;
    let third = join(3, 3, &first).await;
    assert_eq!(eventually(|| third.get("k")).await.value.unwrap().len(), 1_000);
    shut_down([first, second, third]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_down_follows_a_leader_with_a_new_directory_and_address() {
    let cluster = Cluster { nodes: OverTcp::new(6), compression: Compression::None };
    let mut nodes = cluster.grown(5).await;
    digests_are_equal(&nodes).await;
    shut_down(nodes.split_off(3)).await;

    let mut config = cluster.config(6).join(cluster.address(1));
    config.node.id = 4;
    nodes.push(builder(config).start().await.unwrap());
    let replace = Operation::Replace { old: 4, node: 4, address: cluster.address(6).to_owned(), promote: true };
    until_accepted(|| nodes[0].operate(replace.clone())).await;
    eventually(|| nodes[3].get("k")).await;
    until_voter(&nodes[3], 4).await;
    until_accepted(|| nodes[0].transfer_leadership(4)).await;
    eventually(|| nodes[3].put("k", "v")).await;

    nodes.push(cluster.join(5).await);
    assert_eq!(eventually(|| nodes[4].get("k")).await.value.unwrap(), "v");
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_with_control_characters_is_rejected_and_echoed_escaped() {
    let node = crate::support::alone_in_memory().await;
    let address = "a\u{1b}[2J\nb:1".to_owned();
    let error = crate::support::client_of(&node)
        .operate(d_engine::Operation::Move { node: 1, address })
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains(r"a\u{1b}[2J\nb:1") && !error.contains(char::is_control), "{error:?}");
    node.shutdown().await.unwrap();
}
