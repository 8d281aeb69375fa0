//! Clean stops, and restarts during an outage of the store.

use std::time::{Duration, SystemTime};

use d_engine::config::Engine;
use d_engine::{Node, NodeConfig};
use d_engine_backup::Point;

use crate::common::*;
use crate::faulty::Fault;

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_uploads_the_last_writes_but_does_not_wait_long_for_a_hung_store() {
    for (fault, expected) in [(Fault::None, "abc"), (Fault::Hang, "ab")] {
        let mut hourly = options();
        hourly.interval = Duration::from_secs(3600);
        let setup = Setup::start(hourly).await;
        setup.upload("b").await;
        setup.propose("c").await;
        setup.store.set(fault);
        tokio::time::timeout(PATIENCE, setup.node.shutdown()).await.unwrap().unwrap();
        assert_eq!(state(&setup.backup, Point::Latest).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_during_an_outage_leaves_no_gap_and_invents_no_times() {
    let setup = Setup::on(Engine::File, options()).await;
    setup.store.set(Fault::Down);
    let index = setup.propose("b").await;
    let time = SystemTime::now() + Duration::from_millis(1);
    setup.propose("c").await;
    setup.node.shutdown().await.unwrap();

    let mut config = NodeConfig::for_dir(setup.dir.path().join("data")).request_timeout_ms(60_000);
    (config.snapshot.max_entries_behind, config.backup.url) = (0, Some("file:///unused".to_owned()));
    let node = with_journal(Node::builder(config)).start().await.unwrap();
    node.propose("d").await.unwrap();
    node.snapshot().await.unwrap();
    let last = node.propose("e").await.unwrap().at.index;
    spawn(&setup.backup, &node);
    stored(&setup.backup, last).await;
    assert_eq!(state(&setup.backup, Point::Index(index)).await, "ab");
    let why = refusal(&setup.backup, Point::Time(time)).await;
    assert!(why.contains("is unknown") && why.contains(&format!("entry {} ", index - 1)), "{why}");
    purge(&node, last).await;
}
