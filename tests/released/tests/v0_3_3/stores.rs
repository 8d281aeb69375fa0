//! Single nodes that the release wrote: on a sled store that has returned space, and restored from a backup.

use d_engine::Node;
use d_engine::key_value::Range;
use d_engine::recovery::is_sealed;
use d_engine::sled::Sled;

use crate::data::earlier::assert_is_whole;
use crate::data::{assert_has_export, config, start, unpack};

#[tokio::test(flavor = "multi_thread")]
async fn a_successor_database_with_chunked_values_opens_without_a_rebuild() {
    let unpacked = unpack("reclaimed-sled");
    let dir = unpacked.path().join("node");
    assert!(dir.join("kv/sled-copy").exists());
    let numbers = (0..9_000).map(|number| number.to_string()).collect::<Vec<_>>().join(",");
    for _ in 0..2 {
        assert!(is_sealed(&dir).unwrap());
        // The seal ignores an empty directory, and a rebuild would remove it.
        let witness = dir.join("kv/witness");
        std::fs::create_dir_all(&witness).unwrap();
        let node = start(Node::builder(config(&dir)).backend::<Sled>()).await;
        assert_is_whole(&node, unpacked.path()).await;
        assert_eq!(node.count(Range::all()).await.unwrap().count, 24);
        assert_eq!(node.range_at(Range::key("later"), 65).await.unwrap().records[0].value, numbers[..9_000]);
        assert!(witness.exists(), "the store was rebuilt");
        node.shutdown().await.unwrap();
    }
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
