//! Jobs that would wait for a state machine that hangs.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use d_engine::testing::Cluster;

use super::tables::Control;
use super::{durable, purged, state_of, with_tables};
use crate::support::{eventually, make_leader, stable_leader, until};

/// Starts a cluster that node 1 leads, and in which `control` affects only node 3.
async fn with_odd_member(control: &Arc<Control>) -> Cluster {
    let control = Arc::clone(control);
    let builder = Cluster::builder(3).configure(|mut config| {
        config.snapshot.max_entries_behind = 0;
        config.limits.request_timeout_ms = 5_000;
        stable_leader(config)
    });
    let builder = builder.stores(move |node, dir| {
        Ok(with_tables(node, &if dir.to_string_lossy().ends_with('3') { control.clone() } else { durable() }))
    });
    let cluster = builder.start().await.unwrap();
    make_leader(&cluster.node(1).unwrap(), 1).await;
    cluster.propose("a").await.unwrap();
    cluster.wait_until_caught_up().await.unwrap();
    cluster
}

/// Lets the runtime's timers fire for a quarter of an hour. Raft's own clock is not affected.
async fn skip_ahead() {
    tokio::time::pause();
    for _ in 0..15 * 60 {
        tokio::time::advance(Duration::from_secs(1)).await;
    }
    tokio::time::resume();
}

#[tokio::test]
async fn callers_give_up_on_a_hung_snapshot_which_may_still_finish() {
    let control = durable();
    let cluster = purged(1, &control).await;
    let node = cluster.any();
    let at = node.propose("b").await.unwrap().at;
    let flushes = control.flushes.load(SeqCst);
    let gate = control.flush_gate.lock().await;
    let (first, ()) = tokio::join!(node.snapshot(), async {
        until("the flush has begun", || control.flushes.load(SeqCst) > flushes).await;
        skip_ahead().await;
    });
    for error in [first.unwrap_err(), node.snapshot().await.unwrap_err()] {
        assert!(error.to_string().contains("waiting for the state machine to flush"), "{error}");
    }
    node.propose("c").await.unwrap();
    assert!(node.status().purged < at.index);
    drop(gate);
    until("the log is purged", || node.status().purged >= at.index).await;
}

#[tokio::test]
async fn an_installation_gives_up_on_a_hung_flush_and_succeeds_after_it() {
    let control = durable();
    let cluster = with_odd_member(&control).await;
    let hung = cluster.node(3).unwrap();
    let flushes = control.flushes.load(SeqCst);
    let gate = control.flush_gate.lock().await;
    let (snapshot, ()) = tokio::join!(hung.snapshot(), async {
        until("the flush has begun", || control.flushes.load(SeqCst) > flushes).await;
        cluster.isolate(3);
        let at = cluster.node(1).unwrap().propose("b").await.unwrap().at;
        for node in [1, 2].map(|id| cluster.node(id).unwrap()) {
            until("the entry is applied", || node.status().applied >= at.index).await;
            node.snapshot().await.unwrap();
            until("the log is purged", || node.status().purged >= at.index).await;
        }
        cluster.heal();
        let received = cluster.directory(3).join("snapshots/installing");
        until("a snapshot has arrived", || received.exists()).await;
        skip_ahead().await;
        until("it is discarded", || !received.exists()).await;
    });
    assert!(snapshot.is_err());
    assert_eq!(control.installations.load(SeqCst), 0);
    drop(gate);
    assert_eq!(state_of(&hung).await, "ab");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_stays_until_the_target_has_applied_its_log() {
    let control = durable();
    let cluster = with_odd_member(&control).await;
    let leader = cluster.node(1).unwrap();
    let gate = control.apply_gate.lock().await;
    let at = leader.propose("b").await.unwrap().at;
    until("the target has the entry", || cluster.node(3).unwrap().status().persisted >= at.index).await;
    let refusal = leader.transfer_leadership(3).await.unwrap_err().to_string();
    assert!(refusal.contains("behind in applying"), "{refusal}");
    leader.propose("c").await.unwrap();
    drop(gate);
    eventually(|| leader.transfer_leadership(3)).await;
}
