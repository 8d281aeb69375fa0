//! Single nodes that the release wrote: with a custom state machine, and restored from a backup.

use std::path::Path;
use std::sync::Arc;

use d_engine::archive::Archive;
use d_engine::recovery::{Restore, restore};
use d_engine::{Node, NodeBuilder, StateMachine as _};

use crate::data::{assert_has_export, config, start, unpack};
use crate::journal::Journal;

fn with_journal(dir: &Path) -> NodeBuilder {
    Node::builder(config(dir)).state_machine(Arc::new(Journal::open(dir)))
}

/// Checks that the journal holds the numbers up to `last`, and that the node continues it across a new snapshot and a restart.
async fn assert_continues(dir: &Path, last: u64) {
    for next in [last + 1, last + 2] {
        let node = start(with_journal(dir)).await;
        let expected = (1..next).map(|number| format!("{number},")).collect::<Vec<_>>().concat();
        assert_eq!(node.read("").await.unwrap().response, expected);
        assert_eq!(node.report().repairs, []);
        node.propose(format!("{next},")).await.unwrap();
        node.snapshot().await.unwrap();
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_custom_state_behind_the_purged_log_is_rebuilt_from_its_snapshot() {
    let unpacked = unpack("custom-machine");
    let dir = unpacked.path().join("node");
    assert!((10..30).contains(&Journal::open(&dir).last_applied().index));
    assert_continues(&dir, 40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_archive_of_a_custom_state_machine_is_restored() {
    let unpacked = unpack("custom-machine");
    let dir = unpacked.path().join("restored");
    let archive = Archive::open(unpacked.path().join("journal.archive")).unwrap();
    let open = |dir: &Path| with_journal(dir).into_stores();
    restore(archive, &dir, Restore::new(1, [(1, "127.0.0.1:1")]), open).await.unwrap();
    assert_continues(&dir, 30).await;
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
