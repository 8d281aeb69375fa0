//! The log stays bounded, whatever a follower does and however often the node restarts.

use std::fs::File;
use std::time::{Duration, SystemTime};

use d_engine::NodeConfig;
use d_engine::testing::Cluster;

use crate::support::{builder, ready, show_log, stable_leader, until};

#[tokio::test(flavor = "multi_thread")]
async fn the_entries_of_earlier_runs_count_towards_the_size_threshold() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = NodeConfig::for_dir(dir.path());
    config.snapshot.bytes = 250_000;
    for run in 1..=3 {
        let node = ready(builder(config.clone())).await;
        assert_eq!(node.status().snapshot, None, "run {run}");
        node.put("key", vec![run; 100_000]).await.unwrap();
        if run == 3 {
            until("the log is purged", || node.status().purged > 0).await;
        }
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_snapshot_interval_counts_from_the_stored_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = NodeConfig::for_dir(dir.path());
    config.snapshot.interval_s = 3600;
    let node = ready(builder(config.clone())).await;
    node.put("key", "old").await.unwrap();
    let first = node.snapshot().await.unwrap().index;
    node.put("key", "new").await.unwrap();
    node.shutdown().await.unwrap();

    let snapshot = dir.path().join("snapshots").read_dir().unwrap().next().unwrap().unwrap().path();
    let file = File::open(snapshot.join("snapshot.bin")).unwrap();
    file.set_modified(SystemTime::now() - Duration::from_secs(3600)).unwrap();
    let node = ready(builder(config)).await;
    until("the next snapshot is taken", || node.status().snapshot > Some(first)).await;
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_not_kept_for_a_follower_that_responds_but_stores_nothing() {
    show_log();
    let cluster =
        Cluster::builder(3).configure(|config| config.election_timeout_ms(1_000, 1_500)).start().await.unwrap();
    cluster.wait_until_caught_up().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    cluster.stall_disk(leader.id() % 3 + 1);
    for _ in 0..3 {
        leader.put("key", "value").await.unwrap();
    }
    let snapshot = leader.snapshot().await.unwrap().index;
    until("the log is purged without another snapshot", || leader.status().purged == snapshot).await;
    cluster.heal();
    assert_eq!(cluster.digests_agree().await.unwrap().keys, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_purged_once_a_slow_follower_has_caught_up() {
    show_log();
    let cluster = Cluster::builder(3).configure(stable_leader).start().await.unwrap();
    cluster.wait_until_caught_up().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    cluster.stall_disk(leader.id() % 3 + 1);
    leader.put("key", "value").await.unwrap();
    let snapshot = leader.snapshot().await.unwrap().index;
    cluster.heal();
    until("the log is purged without another snapshot", || leader.status().purged == snapshot).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn padding_counts_towards_the_size_threshold_also_from_earlier_runs() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = NodeConfig::for_dir(dir.path());
    config.snapshot.bytes = 50 * 4096;
    for run in 1..=2 {
        let node = ready(builder(config.clone())).await;
        assert_eq!(node.status().snapshot, None, "run {run}");
        for _ in 0..30 {
            node.put("key", "value").await.unwrap();
        }
        if run == 2 {
            until("the log is purged", || node.status().purged > 0).await;
        }
        node.shutdown().await.unwrap();
    }
}
