//! A member gets one snapshot, and its transfer has an end.

use std::time::Duration;

use d_engine::testing::Cluster;
use d_engine::{Node, NodeConfig};

use crate::support::{WITHIN, eventually, make_leader, purge_beyond, show_log, stable_leader, until};

const CHUNK_BYTES: u64 = 1 << 20;

/// Node 1 leads, and node 3 is down.
async fn without_third(is_on_disk: bool, configure: fn(&mut NodeConfig)) -> (Cluster, Node) {
    show_log();
    let builder = Cluster::builder(3).configure(move |mut config| {
        configure(&mut config);
        stable_leader(config)
    });
    let builder =
        builder.stores(move |node, _| Ok(if is_on_disk { node.backend::<d_engine_redb::Redb>() } else { node }));
    let cluster = builder.start().await.unwrap();
    let leader = cluster.node(1).unwrap();
    make_leader(&leader, 1).await;
    eventually(|| leader.put("first", "")).await;
    cluster.wait_until_caught_up().await.unwrap();
    cluster.shut_down(3).await.unwrap();
    (cluster, leader)
}

/// Node 3 has received the first of two chunks. An attempt takes 17 minutes to send another, so the transfer ends only if it resumes.
async fn halfway() -> (Cluster, Node) {
    let (cluster, leader) = without_third(false, |config| {
        config.snapshot.transfer_bytes_per_s = 1 << 10;
        config.snapshot.max_entries_behind = 0;
        config.snapshot.kept = 1;
    })
    .await;
    for key in ["a", "b"] {
        eventually(|| leader.put(key, vec![7; 700_000])).await;
    }
    purge_beyond(&leader, leader.status().last).await;
    let node = cluster.restart(3).await.unwrap();
    until("a chunk has arrived", || node.status().receiving.is_some_and(|it| it.done == CHUNK_BYTES)).await;
    assert!(node.readiness().unwrap_err().contains("% of a snapshot"));
    assert!(has_partial(&cluster));
    (cluster, leader)
}

fn has_partial(cluster: &Cluster) -> bool {
    cluster.directory(3).join("snapshots/receiving").exists()
}

fn is_sending(leader: &Node) -> bool {
    leader.status().members.iter().any(|member| member.snapshot.is_some())
}

fn snapshots_sent(leader: &Node) -> usize {
    leader.report().events.iter().filter(|event| event.text.contains("sent a snapshot")).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_snapshot_outlasts_a_restart_newer_snapshots_and_a_slow_replay() {
    let (cluster, leader) = halfway().await;
    let sent = leader.status().snapshot;
    cluster.shut_down(3).await.unwrap();
    until("the leader shows no progress", || !is_sending(&leader)).await;
    for _ in 0..4 {
        eventually(|| leader.put("later", vec![7; 50_000])).await;
        leader.snapshot().await.unwrap();
    }
    let missed = leader.status().last;
    cluster.narrow(1, 3, 400_000);
    let node = cluster.restart(3).await.unwrap();
    let catching_up = async {
        while node.status().applied < missed {
            eventually(|| leader.put("any", "more")).await;
            leader.snapshot().await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(WITHIN, catching_up).await.expect("the transfer resumes");
    cluster.digests_agree().await.unwrap();
    until("the snapshot is kept", || node.status().snapshot == sent).await;
    assert_eq!(snapshots_sent(&leader), 1);
    until("the log is released", || Some(leader.status().purged) == leader.status().snapshot).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_to_a_removed_member_ends_and_leaves_nothing() {
    let (cluster, leader) = halfway().await;
    eventually(|| leader.remove(3)).await;
    let node = cluster.node(3).unwrap();
    until("the transfer has ended", || node.status().receiving.is_none() && !has_partial(&cluster)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_ends_and_leaves_nothing_if_the_next_leader_has_the_log() {
    let (cluster, leader) = halfway().await;
    make_leader(&leader, 2).await;
    let node = cluster.node(3).unwrap();
    until("the node is ready", || node.readiness().is_ok()).await;
    assert_eq!((node.status().receiving, node.status().snapshot), (None, None));
    until("the transfer has ended", || !is_sending(&leader) && !has_partial(&cluster)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_local_snapshots_a_restart_costs_only_a_replay() {
    let (cluster, leader) = without_third(true, |config| {
        config.snapshot.checkpoints = true;
        config.snapshot.entries = 10;
    })
    .await;
    let missed = eventually(|| leader.put("missed", "")).await.index;
    let is_long_gone = || leader.status().members.iter().any(|member| member.silent_for_ms > Some(3_000));
    until("the member counts as down", is_long_gone).await;
    while leader.status().snapshot < Some(missed + 20) {
        eventually(|| leader.put("any", "more")).await;
    }
    cluster.restart(3).await.unwrap();
    cluster.digests_agree().await.unwrap();
    assert_eq!(snapshots_sent(&leader), 0);
    until("the log is released", || Some(leader.status().purged) == leader.status().snapshot).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_cannot_build_a_needed_snapshot_hands_over() {
    let (cluster, leader) = without_third(true, |config| config.snapshot.checkpoints = true).await;
    let missed = eventually(|| leader.put("missed", "")).await.index;
    purge_beyond(&leader, missed).await;
    // A file in the place of the directory makes every build fail.
    std::fs::write(cluster.directory(1).join("snapshots/building"), "").unwrap();
    let node = cluster.restart(3).await.unwrap();
    until("the member has caught up", || node.status().applied >= missed).await;
    let is_reported = || leader.report().events.iter().any(|event| event.text.contains("cannot build the snapshot"));
    until("the former leader says why", is_reported).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_of_priority_0_stays_until_the_member_has_replayed_the_log_after_its_snapshot() {
    let (cluster, first) = without_third(true, |config| {
        config.snapshot.checkpoints = true;
        config.snapshot.transfer_bytes_per_s = 1 << 10;
        config.raft.leader_priority = if config.node.id == 2 { 0 } else { 100 };
    })
    .await;
    let second = cluster.node(2).unwrap();
    for key in ["a", "b"] {
        eventually(|| first.put(key, vec![7; 700_000])).await;
    }
    let written = first.status().last;
    purge_beyond(&first, written).await;
    purge_beyond(&second, written).await;
    // Node 1 cannot build the snapshot, so it hands over to node 2.
    std::fs::write(cluster.directory(1).join("snapshots/building"), "").unwrap();
    let node = cluster.restart(3).await.unwrap();
    until("a chunk has arrived", || node.status().receiving.is_some_and(|it| it.done == CHUNK_BYTES)).await;
    drop(node);
    cluster.shut_down(3).await.unwrap();
    until("the attempt has ended", || !is_sending(&second)).await;
    for _ in 0..4 {
        eventually(|| second.put("later", vec![7; 50_000])).await;
    }
    let missed = second.status().last;
    cluster.narrow(2, 3, 400_000);
    let node = cluster.restart(3).await.unwrap();
    until("node 2 has handed over", || !second.is_leader()).await;
    assert!(node.status().last >= missed, "node 2 has handed over before the member caught up");
    assert_eq!(snapshots_sent(&second), 1);
}
