//! A leader hands over to a voter with a higher priority, and any voter leads if no better one can.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use d_engine::testing::Cluster;

use crate::support::{eventually, show_log, until};

/// Nodes 1 and 2 have priority 0, so that they hand over without the usual wait.
async fn preferring_node_3() -> Cluster {
    show_log();
    let cluster = Cluster::builder(3).configure(|config| {
        let priority = if config.node.id == 3 { 100 } else { 0 };
        config.leader_priority(priority)
    });
    cluster.start().await.unwrap()
}

async fn until_node_3_leads(cluster: &Cluster) {
    until("node 3 leads", || cluster.leader().is_some_and(|leader| leader.id() == 3)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_of_priority_0_lead_while_the_preferred_node_is_cut_off() {
    let cluster = preferring_node_3().await;
    until_node_3_leads(&cluster).await;
    cluster.isolate(3);
    let other = cluster.node(1).unwrap();
    eventually(|| other.put("k", "v")).await;
    assert_ne!(cluster.wait_for_leader().await.unwrap().id(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_moves_to_a_node_that_restarts_with_a_higher_priority() {
    show_log();
    let third = Arc::new(AtomicU8::new(0));
    let priority = Arc::clone(&third);
    let cluster = Cluster::builder(3).configure(move |config| {
        let priority = if config.node.id == 3 { priority.load(Ordering::SeqCst) } else { 0 };
        config.leader_priority(priority)
    });
    let cluster = cluster.start().await.unwrap();
    cluster.shut_down(3).await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    eventually(|| leader.put("k", "v")).await;
    third.store(1, Ordering::SeqCst);
    let node = cluster.restart(3).await.unwrap();
    until_node_3_leads(&cluster).await;
    assert_eq!(eventually(|| node.get("k")).await.value.as_deref(), Some(&b"v"[..]));
    assert_eq!(node.report().leader_priority, Some(1));
}
