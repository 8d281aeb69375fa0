//! Every base is compared with the other replicas, or is marked as unchecked.

use std::sync::Arc;

use d_engine::Node;
use d_engine::config::Engine;
use d_engine::testing::Cluster;
use d_engine_backup::{Backup, Point};

use crate::common::*;
use crate::faulty::Faulty;

/// Returns three nodes with the state `a`, and their leader.
async fn three(check_interval_ms: u64) -> (Cluster, Node) {
    let builder = Cluster::builder(3).stores(|builder, _| Ok(with_journal(builder)));
    let builder = builder.configure(move |mut config| {
        config.snapshot.max_entries_behind = 0;
        config.repair.check_interval_ms = check_interval_ms;
        config.engine(Engine::File).election_timeout_ms(3000, 4000)
    });
    let cluster = builder.start().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    leader.propose("a").await.unwrap();
    cluster.wait_until_caught_up().await.unwrap();
    (cluster, leader)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disputed_state_becomes_neither_the_first_base_nor_the_one_after_a_gap() {
    for earlier_bases in [0, 1] {
        let (cluster, leader) = three(3_600_000).await;
        let store = Arc::new(Faulty::default());
        let backup = Backup::new(store.clone(), options());
        if earlier_bases > 0 {
            let task = spawn(&backup, &leader);
            up_to_date(&leader).await;
            task.abort();
            task.await.unwrap_err();
        }
        let index = leader.propose("?").await.unwrap().at.index;
        cluster.wait_until_caught_up().await.unwrap();
        purge(&leader, index).await;
        spawn(&backup, &leader);
        wait_for_error(&leader, "no base is taken of a state that may be wrong").await;
        assert_eq!(store.names("/base/").await.len(), earlier_bases);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_replicas_confirm_a_base() {
    let (cluster, leader) = three(3_600_000).await;
    cluster.shut_down(leader.id() % 3 + 1).await.unwrap();
    let backup = Backup::new(Arc::new(Faulty::default()), options());
    spawn(&backup, &leader);
    up_to_date(&leader).await;
    assert_eq!(leader.report().check.unwrap().unchecked.len(), 1);
    assert_eq!(report(&leader).unchecked_base, None);
    assert_eq!(verify(&backup).await.unchecked, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_check_the_backup_continues_and_says_so_even_after_a_restart() {
    let (_cluster, leader) = three(0).await;
    let backup = Backup::new(Arc::new(Faulty::default()), options());
    for _ in 0..2 {
        leader.report_backup(Default::default());
        let task = spawn(&backup, &leader);
        eventually("the report says so", async || report(&leader).unchecked_base.is_some()).await;
        task.abort();
        task.await.unwrap_err();
    }
    let (state, fetched) = fetch(&backup, Point::Latest).await.unwrap();
    assert_eq!(state, "a");
    assert!(fetched.warnings[0].contains("was not compared with another replica"), "{fetched:?}");
    assert_eq!(verify(&backup).await.unchecked, fetched.warnings);
}
