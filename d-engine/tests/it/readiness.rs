//! A node is ready, and counts towards the fault tolerance, only while it could complete a quorum.

use d_engine::testing::Cluster;

use crate::support::{eventually, show_log, stable_leader, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_waits_for_a_snapshot_is_not_ready_and_is_not_counted_on() {
    show_log();
    let builder = Cluster::builder(3).configure(|config| {
        let mut config = stable_leader(config);
        (config.snapshot.max_entries_behind, config.snapshot.transfer_bytes_per_s) = (0, 1 << 20);
        config
    });
    let cluster = builder.start().await.unwrap();
    cluster.wait_until_caught_up().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let id = cluster.ids().into_iter().find(|id| *id != leader.id()).unwrap();
    cluster.shut_down(id).await.unwrap();
    for key in 0..4 {
        eventually(|| leader.put(format!("key{key}"), vec![7; 1 << 20])).await;
    }
    let snapshot = cluster.snapshot(leader.id()).await.unwrap().index;
    until("the log is purged", || leader.status().purged >= snapshot).await;

    let node = cluster.restart(id).await.unwrap();
    until("the node knows the leader", || node.status().leader.is_some()).await;
    let (readiness, view) = (node.readiness(), leader.cluster_view().await);
    assert!(node.status().applied < snapshot, "the transfer takes seconds");
    assert!(readiness.is_err());
    assert_ne!(view.may_fail(), Some(1), "{view:?}");
    until("the node is ready", || node.readiness().is_ok()).await;
    assert!(node.status().applied >= snapshot);
}
