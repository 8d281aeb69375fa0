//! Single nodes that the release wrote: with long keys on sled, with a position and a count index on redb, and restored from a backup.

use d_engine::key_value::Range;
use d_engine::recovery::is_sealed;
use d_engine::sled::Sled;
use d_engine::storage::{BackendOptions, KvStore as _};
use d_engine::{Backend as _, Delete, KvStateMachine, Node, StateMachine as _};
use d_engine_redb::Redb;

use crate::data::earlier::assert_is_whole;
use crate::data::{assert_has_export, config, start, unpack};

/// In order. They end before, at and after the first two boundaries of sled's segments, and each is the prefix of a later one.
fn long_keys() -> Vec<String> {
    let stems = [126, 127, 128, 129, 254, 255, 256, 257, 1000].map(|len| "k".repeat(len));
    let mut keys: Vec<_> = stems.iter().flat_map(|stem| ["", "a", "z"].map(|end| format!("{stem}{end}"))).collect();
    keys.sort();
    keys
}

#[tokio::test(flavor = "multi_thread")]
async fn long_keys_in_a_cleanly_closed_sled_store_are_read_and_deleted() {
    let unpacked = unpack("long-keys-sled");
    let dir = unpacked.path().join("node");
    assert!(is_sealed(&dir).unwrap());
    // The seal ignores an empty directory, and a rebuild would remove it.
    let witness = dir.join("kv/witness");
    std::fs::create_dir_all(&witness).unwrap();
    let node = start(Node::builder(config(&dir)).backend::<Sled>()).await;
    assert_is_whole(&node, unpacked.path()).await;
    assert!(witness.exists(), "the store was rebuilt");

    let records = node.range(Range::all()).await.unwrap().records;
    assert_eq!(records.into_iter().map(|record| record.key).collect::<Vec<_>>(), long_keys());
    for (number, key) in long_keys().into_iter().enumerate() {
        assert_eq!(node.get(key.clone()).await.unwrap().value.unwrap(), number.to_string());
        node.delete(key).await.unwrap();
    }
    assert_eq!(node.range(Range::all()).await.unwrap().records, []);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redb_store_resumes_from_its_position_and_counts_with_its_saved_index() {
    let unpacked = unpack("position-redb");
    let dir = unpacked.path().join("node");
    // Opening the store could change it, so this looks at a copy.
    let copy = unpack("position-redb");
    let store = Redb::open_data(&copy.path().join("node/kv"), &BackendOptions::default()).unwrap();
    let index = store.get(b"\x05counts").unwrap().expect("the release saved a count index");
    // The index is valid only at the revision in its header.
    let revision = KvStateMachine::new(store).unwrap().key_value_counts().unwrap().revision;
    assert_eq!(index[1..9], revision.to_le_bytes());

    let mut config = config(&dir);
    config.snapshot.checkpoints = true;
    let node = start(Node::builder(config.clone()).backend::<Redb>()).await;
    assert_is_whole(&node, unpacked.path()).await;
    // The snapshot has the keys k0000 to k5999. The log deletes the 100 that start with k25.
    assert_counts(&node, [("k", 5900), ("k0", 1000), ("k2", 900), ("k3", 1000), ("k5", 1000)]).await;
    node.delete_range(Delete::prefix("k31")).await.unwrap();
    node.snapshot().await.unwrap();
    node.shutdown().await.unwrap();

    config.snapshot.checkpoints = false;
    let node = start(Node::builder(config).backend::<Redb>()).await;
    assert_counts(&node, [("k", 5800), ("k0", 1000), ("k2", 900), ("k3", 900), ("k5", 1000)]).await;
    node.shutdown().await.unwrap();
}

async fn assert_counts(node: &Node, expected: [(&'static str, u64); 5]) {
    for (prefix, count) in expected {
        assert_eq!(node.count(Range::prefix(prefix)).await.unwrap().count, count, "{prefix}");
    }
    // This range covers whole segments of the index, but not all keys.
    let all = expected[0].1;
    assert_eq!(node.count(Range::between("k0500", "k5500")).await.unwrap().count, all - 1000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_the_release_restored_keeps_its_keys() {
    let dir = unpack("backup");
    for _ in 0..2 {
        let node = start(Node::builder(config(&dir.path().join("restored")))).await;
        assert_has_export(&node, &dir.path().join("restored.jsonl")).await;
        node.shutdown().await.unwrap();
    }
}
