//! Single nodes that the release wrote: on a cleanly closed sled store, with split pairs, and restored from a backup.

use std::path::Path;

use d_engine::file::FileKvStore;
use d_engine::key_value::Range;
use d_engine::recovery::is_sealed;
use d_engine::sled::Sled;
use d_engine::storage::{Direction, KeyRange, KvStore as _};
use d_engine::{Delete, KvStateMachine, Node};

use crate::data::{assert_has_export, assert_is_whole, config, start, unpack};
use crate::small::{Small, keys, large_value};

#[tokio::test(flavor = "multi_thread")]
async fn a_cleanly_closed_sled_store_is_trusted() {
    let unpacked = unpack("closed-sled");
    let dir = unpacked.path().join("node");
    for _ in 0..2 {
        assert!(is_sealed(&dir).unwrap());
        // The seal ignores an empty directory, and a rebuild would remove it.
        let witness = dir.join("kv/witness");
        std::fs::create_dir_all(&witness).unwrap();
        let node = start(Node::builder(config(&dir)).backend::<Sled>()).await;
        assert_is_whole(&node, unpacked.path()).await;
        assert_eq!(node.count(Range::all()).await.unwrap().count, 40);
        assert_eq!(node.range_at(Range::key("k0"), 1).await.unwrap().records[0].value, "v0");
        assert!(witness.exists(), "the store was rebuilt");
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn split_pairs_are_read_and_deleted_whole() {
    let unpacked = unpack("split-pairs");
    let dir = unpacked.path().join("node");
    let kv = dir.join("kv");
    let split = FileKvStore::open(&kv).unwrap().scan(KeyRange::from(b"\xff"), 1, Direction::Forward).unwrap();
    assert!(!split.is_empty(), "the store has no split pairs");

    let open = move |_: &_| KvStateMachine::new(Small(FileKvStore::open(&kv)?));
    let node = start(Node::builder(config(&dir)).open_state_machine(open)).await;
    assert_has_pairs(&node, unpacked.path()).await;
    node.shutdown().await.unwrap();
    drop(node);

    // The store no longer declares limits.
    let node = start(Node::builder(config(&dir))).await;
    assert_has_pairs(&node, unpacked.path()).await;
    assert_eq!(node.delete_range(Delete::prefix("kk")).await.unwrap().deleted, 4);
    assert_eq!(node.count(Range::all()).await.unwrap().count, 3);
    node.shutdown().await.unwrap();
}

async fn assert_has_pairs(node: &Node, dir: &Path) {
    assert_is_whole(node, dir).await;
    assert!(node.get("large").await.unwrap().value.unwrap() == large_value());
    for (revision, value) in [(7, "old"), (13, "new")] {
        let records = node.range_at(Range::prefix("k"), revision).await.unwrap().records;
        assert!(records.iter().map(|record| &record.key).eq(&keys()), "the keys at revision {revision}");
        assert!(records.iter().all(|record| record.value == value), "the values at revision {revision}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_the_release_restored_keeps_its_keys_and_its_short_jump() {
    let dir = unpack("backup");
    for _ in 0..2 {
        let node = start(Node::builder(config(&dir.path().join("restored")))).await;
        assert_has_export(&node, &dir.path().join("restored.jsonl")).await;
        assert_eq!(node.get("after").await.unwrap().revision, RESTORED_REVISION);
        node.shutdown().await.unwrap();
    }
}

/// The revision that the release reports for that directory.
const RESTORED_REVISION: u64 = 4_147_187_489_415;
