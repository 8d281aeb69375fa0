//! The nodes and the archive that the release wrote for a custom state machine. Each snapshot has 30 commands, and each log 10 more.

use std::fs;
use std::path::Path;

use d_engine::archive::Archive;
use d_engine::recovery::{Restore, restore};
use d_engine::{Node, NodeBuilder, StartError, StartupError};

use crate::data::{config, start, unpack};
use crate::notebook::{Keeps, Notebook};

fn with_notebook(dir: &Path, keeps: Keeps) -> NodeBuilder {
    Node::builder(config(dir)).open_state_machine(move |dir| Notebook::open(dir, keeps))
}

/// Checks that the notebook holds the numbers up to `last`, and that the node continues it across a new snapshot and a restart.
async fn assert_continues(dir: &Path, keeps: Keeps, last: u64) {
    for next in [last + 1, last + 2] {
        let node = start(with_notebook(dir, keeps)).await;
        let expected = (1..next).map(|number| format!("{number},")).collect::<Vec<_>>().concat();
        node.read_barrier().await.unwrap();
        assert_eq!(node.read_local("").await.unwrap().response, expected);
        assert_eq!(node.report().repairs, []);
        let reply = node.propose(format!("{next},")).await.unwrap();
        node.wait_applied(reply.at).await.unwrap();
        node.snapshot().await.unwrap();
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_durable_state_resumes_from_its_position() {
    let unpacked = unpack("custom-machine");
    assert_continues(&unpacked.path().join("position"), Keeps::Position, 40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_position_is_not_taken_for_a_copy_of_a_lost_state() {
    let unpacked = unpack("custom-machine");
    let dir = unpacked.path().join("position");
    let aside = unpacked.path().join("aside");
    fs::rename(dir.join("state/notebook"), &aside).unwrap();
    let error = with_notebook(&dir, Keeps::Position).start().await.unwrap_err();
    assert!(matches!(error, StartupError::Directory(StartError::StateBehindLog { .. })), "{error}");

    fs::rename(aside, dir.join("state/notebook")).unwrap();
    assert_continues(&dir, Keeps::Position, 40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_snapshot_and_a_checkpoint_open_and_rebuild_a_lost_state() {
    for loses_state in [false, true] {
        let unpacked = unpack("custom-machine");
        for (name, keeps) in [("directory", Keeps::Directory), ("checkpoint", Keeps::Checkpoint)] {
            let dir = unpacked.path().join(name);
            if loses_state {
                fs::remove_file(dir.join("state/notebook")).unwrap();
            }
            assert_continues(&dir, keeps, 40).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_archive_of_a_directory_snapshot_is_restored() {
    let unpacked = unpack("custom-machine");
    for (name, keeps) in [("plain", Keeps::Directory), ("durable", Keeps::Position)] {
        let dir = unpacked.path().join(name);
        let archive = Archive::open(unpacked.path().join("notebook.archive")).unwrap();
        let open = move |dir: &Path| with_notebook(dir, keeps).into_stores();
        restore(archive, &dir, Restore::new(1, [(1, "127.0.0.1:1")]), open).await.unwrap();
        assert_continues(&dir, keeps, 30).await;
    }
}
