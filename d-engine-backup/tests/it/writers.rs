//! Two clusters at one location, and one cluster at two.

use std::sync::Arc;
use std::time::Duration;

use d_engine::Node;
use d_engine::config::Engine;
use d_engine::testing::Cluster;
use d_engine_backup::{Backup, Point};

use crate::common::*;
use crate::faulty::Fault;

/// Starts a node on a copy of the running node's directory.
async fn clone_of(setup: &Setup) -> Node {
    let [from, to] = ["data", "clone"].map(|name| setup.dir.path().join(name));
    // The copy fails if the node renames a file meanwhile.
    let copy = async || {
        let _ = std::fs::remove_dir_all(&to);
        std::process::Command::new("cp").arg("-R").args([&from, &to]).status().unwrap().success()
    };
    eventually("a copy", copy).await;
    start(&to, Engine::File).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_is_refused_and_both_clusters_and_fetch_say_so() {
    let setup = Setup::on(Engine::File, options()).await;
    let clone = clone_of(&setup).await;
    clone.propose("staging").await.unwrap();
    // The clone waits eight intervals for a response.
    let mut patient = options();
    patient.interval = Duration::from_secs(2);
    spawn(&Backup::new(setup.store.inner.clone(), patient), &clone);
    wait_for_error(&clone, "so this one does not").await;
    wait_for_error(&setup.node, "was refused").await;
    clone.shutdown().await.unwrap();
    setup.upload("b").await;
    let (state, fetched) = fetch(&setup.backup, Point::Latest).await.unwrap();
    assert!(state == "ab" && fetched.warnings[0].contains("two clusters"), "{state} {fetched:?}");
    assert_eq!(verify(&setup.backup).await.problems, fetched.warnings);

    setup.backup.request_base(None).await.unwrap();
    up_to_date(&setup.node).await;
    assert_eq!(verify(&setup.backup).await.problems, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_that_takes_over_during_an_outage_stops_both_and_fetch_picks_neither() {
    let setup = Setup::on(Engine::File, options()).await;
    let common = setup.upload("b").await;
    up_to_date(&setup.node).await;
    let clone = clone_of(&setup).await;
    setup.store.set(Fault::Down);
    spawn(&setup.backup, &clone);
    let staged = clone.propose("staging").await.unwrap().at.index;
    stored(&setup.backup, staged).await;
    setup.store.set(Fault::None);
    for node in [&setup.node, &clone] {
        wait_for_error(node, "with the same id").await;
    }
    assert!(refusal(&setup.backup, Point::Latest).await.contains(&format!("after {common} can be of either")));
    assert_eq!(state(&setup.backup, Point::Index(common)).await, "ab");
    let warnings = fetch(&setup.backup, Point::Index(staged)).await.unwrap().1.warnings;
    assert!(warnings.len() == 1 && verify(&setup.backup).await.problems == warnings, "{warnings:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_sees_another_store_says_so() {
    let cluster = Cluster::builder(2).stores(|builder, _| Ok(with_journal(builder))).start().await.unwrap();
    for node in cluster.nodes() {
        spawn(&Backup::new(Arc::<crate::faulty::Faulty>::default(), options()), &node);
    }
    let is_reported = async || {
        let _ = cluster.propose("a").await;
        cluster.nodes().iter().any(|node| report(node).error.is_some_and(|error| error.contains("that this node sees")))
    };
    eventually("a follower reports it", is_reported).await;
}
