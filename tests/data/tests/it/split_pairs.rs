//! A node whose store has split long keys, their history and a large value.

use std::path::Path;

use d_engine::Node;
use d_engine::file::FileKvStore;
use d_engine::key_value::{Delete, Range};
use d_engine::state_machine::KvStateMachine;
use d_engine::storage::{Direction, KeyRange, KvStore as _};
use d_engine_data::small::{Small, keys, large_value};
use d_engine_data::{start, unpack};

use crate::support::{assert_is_whole, key_value};

#[tokio::test(flavor = "multi_thread")]
async fn split_pairs_are_read_and_deleted_whole() {
    let unpacked = unpack("d2a2840", "split-pairs");
    let dir = unpacked.path().join("node");
    let kv = dir.join("kv");
    let split = FileKvStore::open(&kv).unwrap().scan(KeyRange::from(b"\xff"), 1, Direction::Forward).unwrap();
    assert!(!split.is_empty(), "the store has no split pairs");

    let open = move |_: &_| KvStateMachine::new(Small(FileKvStore::open(&kv)?));
    let node = start(key_value(&dir).open_state_machine(open)).await;
    assert_has_pairs(&node, unpacked.path()).await;
    node.shutdown().await.unwrap();
    drop(node);

    // The store no longer declares limits.
    let node = start(key_value(&dir)).await;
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
