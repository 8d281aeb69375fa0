//! The data directory and the archive of a document store that a released version wrote.
//!
//! The client `writer` stored the documents `d01` to `d30`, which the database and the archive have. The log also stores `d31` to `d40`,
//! and deletes `d01` with sequence number 41.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use d_engine::archive::Archive;
use d_engine::recovery::{Restore, restore};
use d_engine::state_machine::{Bytes, StateMachine as _};
use d_engine::{Node, NodeBuilder, NodeConfig};
use documents::Documents;
use tempfile::TempDir;

fn unpack() -> TempDir {
    let unpacked = tempfile::tempdir().unwrap();
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released/data/fee3edb/documents.tar.gz");
    assert!(Command::new("tar").arg("-xzf").arg(packed).arg("-C").arg(unpacked.path()).status().unwrap().success());
    unpacked
}

fn builder(dir: &Path) -> NodeBuilder {
    Node::builder(NodeConfig::for_dir(dir).request_timeout_ms(60_000)).open_state_machine(Documents::open)
}

async fn start(dir: &Path) -> Node {
    let node = builder(dir).start().await.unwrap();
    node.wait_ready(Duration::from_secs(60)).await.unwrap();
    node
}

fn document(number: u64) -> String {
    let parity = if number.is_multiple_of(2) { "even" } else { "odd" };
    format!(r#"{{"tags": ["all", "{parity}"], "number": {number}}}"#)
}

async fn delete(node: &Node, sequence: u64, id: &str) -> Bytes {
    let command = format!(r#"{{"client": "writer", "sequence": {sequence}, "id": "{id}"}}"#);
    node.propose(command).await.unwrap().response
}

/// Checks the documents, their number and the index.
async fn assert_has(node: &Node, first: u64, last: u64) {
    let read = async |query: String| node.read(query).await.unwrap().response;
    assert_eq!(read(r#""count""#.into()).await, (last - first + 1).to_string());
    for number in 1..=40 {
        let expected = if (first..=last).contains(&number) { document(number) } else { String::new() };
        assert_eq!(read(format!(r#"{{"get": "d{number:02}"}}"#)).await, expected);
    }
    let odd: Vec<_> = (first..=last).filter(|number| number % 2 == 1).map(|number| format!("d{number:02}")).collect();
    let found = read(r#"{"find": {"tag": "odd", "after": "", "limit": 100}}"#.into()).await;
    assert_eq!(serde_json::from_slice::<Vec<String>>(&found).unwrap(), odd);
    assert_eq!(node.report().repairs, []);
}

#[test]
fn the_database_of_fee3edb_keeps_its_digest() {
    let unpacked = unpack();
    let documents = Documents::open(&unpacked.path().join("node/state")).unwrap();
    let digest = documents.begin_digest().unwrap().unwrap().digest(&mut |_| Ok(())).unwrap();
    assert_eq!(digest.scheme, 1);
    assert_eq!(digest.sha256[..], std::fs::read(unpacked.path().join("digest")).unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_directory_of_fee3edb_keeps_its_documents_and_recognises_retries() {
    let unpacked = unpack();
    let dir = unpacked.path().join("node");
    let node = start(&dir).await;
    assert_eq!(delete(&node, 41, "d01").await, "deleted");
    assert_eq!(delete(&node, 40, "d40").await, "superseded");
    assert_has(&node, 2, 40).await;
    assert_eq!(delete(&node, 42, "d02").await, "deleted");
    node.snapshot().await.unwrap();
    node.shutdown().await.unwrap();
    drop(node);

    let node = start(&dir).await;
    assert_has(&node, 3, 40).await;
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_archive_of_fee3edb_is_restored() {
    let unpacked = unpack();
    let dir = unpacked.path().join("restored");
    let archive = Archive::open(unpacked.path().join("documents.archive")).unwrap();
    let open = |dir: &Path| builder(dir).into_stores();
    restore(archive, &dir, Restore::new(1, [(1, "127.0.0.1:1")]), open).await.unwrap();
    let node = start(&dir).await;
    assert_eq!(delete(&node, 30, "d30").await, "created");
    assert_has(&node, 1, 30).await;
    node.shutdown().await.unwrap();
}
