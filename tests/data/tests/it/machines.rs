//! The nodes and archives of custom state machines. Each snapshot has 30 commands, and each log 10 more.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use d_engine::cluster::StartError;
use d_engine::state_machine::StateMachine as _;
use d_engine::{Node, NodeBuilder, StartupError};
use d_engine_data::journal::Journal;
use d_engine_data::notebook::{Keeps, Notebook};
use d_engine_data::{config, start, unpack};

use crate::support::restore_alone;

#[tokio::test(flavor = "multi_thread")]
async fn a_state_behind_the_purged_log_is_rebuilt_from_its_snapshot() {
    let unpacked = unpack("8fc0e7f", "custom-machine");
    let dir = unpacked.path().join("node");
    assert!((10..30).contains(&Journal::open(&dir).last_applied().index));
    assert_continues(&dir, journal, 40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_archive_of_a_file_snapshot_is_restored() {
    let unpacked = unpack("8fc0e7f", "custom-machine");
    let dir = unpacked.path().join("restored");
    restore_alone(&unpacked.path().join("journal.archive"), &dir, journal).await;
    assert_continues(&dir, journal, 30).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_durable_state_resumes_from_its_position() {
    let unpacked = unpack("fee3edb", "custom-machine");
    assert_continues(&unpacked.path().join("position"), notebook(Keeps::Position), 40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_position_is_not_taken_for_a_copy_of_a_lost_state() {
    let unpacked = unpack("fee3edb", "custom-machine");
    let dir = unpacked.path().join("position");
    let aside = unpacked.path().join("aside");
    fs::rename(dir.join("state/notebook"), &aside).unwrap();
    let error = notebook(Keeps::Position)(&dir).start().await.unwrap_err();
    assert!(matches!(error, StartupError::Directory(StartError::StateBehindLog { .. })), "{error}");

    fs::rename(aside, dir.join("state/notebook")).unwrap();
    assert_continues(&dir, notebook(Keeps::Position), 40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_snapshot_and_a_checkpoint_open_and_rebuild_a_lost_state() {
    for loses_state in [false, true] {
        let unpacked = unpack("fee3edb", "custom-machine");
        for (name, keeps) in [("directory", Keeps::Directory), ("checkpoint", Keeps::Checkpoint)] {
            let dir = unpacked.path().join(name);
            if loses_state {
                fs::remove_file(dir.join("state/notebook")).unwrap();
            }
            assert_continues(&dir, notebook(keeps), 40).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_archive_of_a_directory_snapshot_is_restored() {
    let unpacked = unpack("fee3edb", "custom-machine");
    for (name, keeps) in [("plain", Keeps::Directory), ("durable", Keeps::Position)] {
        let dir = unpacked.path().join(name);
        restore_alone(&unpacked.path().join("notebook.archive"), &dir, notebook(keeps)).await;
        assert_continues(&dir, notebook(keeps), 30).await;
    }
}

fn journal(dir: &Path) -> NodeBuilder {
    Node::builder(config(dir)).state_machine(Arc::new(Journal::open(dir)))
}

fn notebook(keeps: Keeps) -> impl Fn(&Path) -> NodeBuilder {
    move |dir| Node::builder(config(dir)).open_state_machine(move |dir| Notebook::open(dir, keeps))
}

/// Checks that the state holds the numbers up to `last`, and that the node continues it across a new snapshot and a restart.
async fn assert_continues(dir: &Path, builder: impl Fn(&Path) -> NodeBuilder, last: u64) {
    for next in [last + 1, last + 2] {
        let node = start(builder(dir)).await;
        let expected = (1..next).map(|number| format!("{number},")).collect::<Vec<_>>().concat();
        assert_eq!(node.read("").await.unwrap().response, expected);
        assert_eq!(node.report().repairs, []);
        let reply = node.propose(format!("{next},")).await.unwrap();
        node.wait_applied(reply.at).await.unwrap();
        node.snapshot().await.unwrap();
        node.shutdown().await.unwrap();
    }
}
