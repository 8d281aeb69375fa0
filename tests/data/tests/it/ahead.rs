//! A cluster whose nodes 1 and 2 were restored from older copies. Only node 3 has the write that set `colour` to `red`.

use std::path::Path;

use d_engine::cluster::{FailureKind, LocalRouter};
use d_engine::{Node, NodeConfig};
use d_engine_data::binary::{d_engine, stdout};
use d_engine_data::{WITHIN, eventually, start, unpack};

use crate::support::{key_value, restore_alone};

async fn start_member(id: u64, dir: &Path, router: &LocalRouter) -> Node {
    let address = |id| format!("in-process:{id}");
    let config = NodeConfig::new(id, dir)
        .peers((1..=3).map(|id| (id, address(id))))
        .advertise(address(id))
        .request_timeout_ms(60_000)
        .automatic_repair(true);
    Node::builder(config).in_process(router).start().await.unwrap()
}

/// Checks that the documented command saves the write that only this directory has.
async fn assert_keeps_its_write(root: &Path, name: &str) {
    assert!(root.join(name).join("AHEAD").exists());
    stdout(&mut d_engine(root, &format!("snapshot save --dir {name} ahead.archive")));
    let dir = root.join("restored");
    restore_alone(&root.join("ahead.archive"), &dir, key_value).await;
    let node = start(key_value(&dir)).await;
    assert_eq!(node.get("colour").await.unwrap().value.unwrap(), "red");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_the_release_marked_as_ahead_stays_stopped_and_keeps_its_data() {
    let unpacked = unpack("fee3edb", "ahead");
    let node = start_member(3, &unpacked.path().join("n3-marked"), &LocalRouter::new()).await;
    assert_eq!(node.report().failure_kind.map(FailureKind::name), Some("ahead"));
    assert!(!node.needs_repair());
    node.put("colour", "black").await.unwrap_err();
    node.shutdown().await.unwrap_err();
    assert_keeps_its_write(unpacked.path(), "n3-marked").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lineage_that_the_release_recorded_reveals_a_member_that_is_ahead() {
    let unpacked = unpack("fee3edb", "ahead");
    let root = unpacked.path();
    let router = LocalRouter::new();
    let majority = [start_member(1, &root.join("n1"), &router).await, start_member(2, &root.join("n2"), &router).await];
    for node in &majority {
        node.wait_ready(WITHIN).await.unwrap();
    }
    let ahead = start_member(3, &root.join("n3"), &router).await;
    assert!(eventually(|| ahead.report().failure_kind == Some(FailureKind::Ahead)), "{:?}", ahead.status());
    ahead.shutdown().await.unwrap_err();
    for node in &majority {
        assert_eq!(node.get("colour").await.unwrap().value.unwrap(), "green");
    }
    for node in majority {
        node.shutdown().await.unwrap();
    }
    assert_keeps_its_write(root, "n3").await;
}
