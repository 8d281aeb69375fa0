//! Nodes on sled that were shut down cleanly, and so must open without a rebuild.

use std::path::Path;

use d_engine::Node;
use d_engine::key_value::Range;
use d_engine::recovery::is_sealed;
use d_engine::sled::Sled;
use d_engine_data::{start, unpack};

use crate::support::{assert_is_whole, key_value};

#[tokio::test(flavor = "multi_thread")]
async fn a_cleanly_closed_store_is_trusted() {
    let unpacked = unpack("d2a2840", "closed-sled");
    for _ in 0..2 {
        let node = start_without_rebuild(unpacked.path()).await;
        assert_eq!(node.count(Range::all()).await.unwrap().count, 40);
        assert_eq!(node.range_at(Range::key("k0"), 1).await.unwrap().records[0].value, "v0");
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_successor_database_with_chunked_values_is_read() {
    let unpacked = unpack("2beae93", "reclaimed-sled");
    assert!(unpacked.path().join("node/kv/sled-copy").exists());
    let numbers = (0..9_000).map(|number| number.to_string()).collect::<Vec<_>>().join(",");
    for _ in 0..2 {
        let node = start_without_rebuild(unpacked.path()).await;
        assert_eq!(node.count(Range::all()).await.unwrap().count, 24);
        assert_eq!(node.range_at(Range::key("later"), 65).await.unwrap().records[0].value, numbers[..9_000]);
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_keys_are_read_and_deleted() {
    let unpacked = unpack("fee3edb", "long-keys-sled");
    let node = start_without_rebuild(unpacked.path()).await;
    let records = node.range(Range::all()).await.unwrap().records;
    assert_eq!(records.into_iter().map(|record| record.key).collect::<Vec<_>>(), long_keys());
    for (number, key) in long_keys().into_iter().enumerate() {
        assert_eq!(node.get(key.clone()).await.unwrap().value.unwrap(), number.to_string());
        node.delete(key).await.unwrap();
    }
    assert_eq!(node.range(Range::all()).await.unwrap().records, []);
    node.shutdown().await.unwrap();
}

/// In order. They end before, at and after the first two boundaries of sled's segments, and each is the prefix of a later one.
fn long_keys() -> Vec<String> {
    let stems = [126, 127, 128, 129, 254, 255, 256, 257, 1000].map(|len| "k".repeat(len));
    let mut keys: Vec<_> = stems.iter().flat_map(|stem| ["", "a", "z"].map(|end| format!("{stem}{end}"))).collect();
    keys.sort();
    keys
}

/// Starts the node in `root/node`, and checks that it has the released state and has kept its store.
async fn start_without_rebuild(root: &Path) -> Node {
    let dir = root.join("node");
    assert!(is_sealed(&dir).unwrap());
    // The seal ignores an empty directory, and a rebuild would remove it.
    let witness = dir.join("kv/witness");
    std::fs::create_dir_all(&witness).unwrap();
    let node = start(key_value(&dir).backend::<Sled>()).await;
    assert_is_whole(&node, root).await;
    assert!(witness.exists(), "the store was rebuilt");
    node
}
