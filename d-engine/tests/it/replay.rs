//! An archive and later log entries make a newer archive.
#![cfg(all(feature = "embedded", feature = "mem"))]

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine::archive::{Archive, ArchiveHead, SaveOptions, save};
use d_engine::command::KvCommand;
use d_engine::file::FileStorageEngine;
use d_engine::mem::{MemKvStore, MemStorageEngine};
use d_engine::recovery::{NodeStores, RebuildError, file_stores, replay};
use d_engine::state_machine::{EntryKind, SnapshotContent};
use d_engine::storage::LogStore;
use d_engine::{Entry, Error, KvStateMachine, Node, StorageEngine};
use futures_util::stream;

async fn archive_of(node: &Node, path: &Path) -> ArchiveHead {
    let source = node.fetch_snapshot(false).await.unwrap();
    save(source, path, SaveOptions::default(), |_, _| {}).await.unwrap().head().clone()
}

/// Saves the archive `base`, with one key.
async fn base(dir: &Path) -> ArchiveHead {
    let node = d_engine::start(dir.join("node")).await.unwrap();
    node.put("a", "1").await.unwrap();
    let head = archive_of(&node, &dir.join("base")).await;
    node.shutdown().await.unwrap();
    head
}

fn memory(_: &Path) -> Result<NodeStores, Error> {
    Ok(NodeStores::new(Arc::new(MemStorageEngine::new()), Arc::new(KvStateMachine::new(MemKvStore::new())?)))
}

async fn replayed(dir: &Path, chunks: Vec<Result<Vec<Entry>, Error>>, out: &str) -> Result<ArchiveHead, RebuildError> {
    replay(Archive::open(dir.join("base")).unwrap(), stream::iter(chunks), memory, &dir.join(out)).await
}

fn put(index: u64, term: u64) -> Entry {
    let command = KvCommand::Put { key: format!("key/{index:012}").into(), value: vec![7; 100].into() };
    Entry::new(index, term, EntryKind::Command, command.encode())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_of_a_node_replays_to_the_state_of_that_node_in_any_chunks_on_any_backend() {
    let place = tempfile::tempdir().unwrap();
    let dir = place.path();
    base(dir).await;
    // The restart adds a no-op.
    let node = d_engine::start(dir.join("node")).await.unwrap();
    let lease = node.lease_grant(Duration::from_secs(600)).await.unwrap().id;
    node.put_with(d_engine::key_value::Put::new("held", "x").lease(lease)).await.unwrap();
    node.delete("a").await.unwrap();
    let revision = node.get("held").await.unwrap().revision;
    node.shutdown().await.unwrap();
    drop(node);
    let log = FileStorageEngine::open(dir.join("node/log")).unwrap().log_store();
    let entries = log.get_entries(log.purged().index + 1..=log.last_index()).await.unwrap();
    let last = entries.last().unwrap().id();

    let singly = entries.iter().map(|entry| Ok(vec![entry.clone()])).collect();
    let in_memory = replayed(dir, singly, "memory").await.unwrap();
    let base = Archive::open(dir.join("base")).unwrap();
    let on_files = replay(base, stream::iter([Ok(entries)]), file_stores, &dir.join("files")).await.unwrap();
    assert_eq!((in_memory.digest, &in_memory.metadata), (on_files.digest, &on_files.metadata));
    assert_eq!(on_files.metadata.last_included, last);
    let content = SnapshotContent::read(Archive::open(dir.join("files")).unwrap().snapshot().unwrap()).unwrap();
    assert_eq!((content.keys, content.leases, content.revision), (1, 1, revision));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_new_archive_has_the_membership_at_its_last_command() {
    let dir = tempfile::tempdir().unwrap();
    let head = base(dir.path()).await;
    let (at, mut members) = (head.metadata.last_included, head.metadata.membership.clone());
    let unchanged = replayed(dir.path(), Vec::new(), "unchanged").await.unwrap();
    assert_eq!((unchanged.metadata.last_included, &unchanged.metadata.membership), (at, &members));
    let mut moved = |index: u64, address: &str| {
        members.members[0].address = address.to_owned();
        Entry::new(index, at.term, EntryKind::Membership, members.encode())
    };
    let noop = Entry::new(at.index + 4, at.term + 1, EntryKind::Noop, b"payload");
    let entries = vec![moved(at.index + 1, "a:1"), put(at.index + 2, at.term), moved(at.index + 3, "b:2"), noop];
    let metadata = replayed(dir.path(), vec![Ok(entries)], "out").await.unwrap().metadata;
    assert_eq!((metadata.last_included.index, &metadata.membership.members[0].address[..]), (at.index + 2, "a:1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_that_do_not_continue_the_archive_are_refused_and_leave_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let head = base(dir.path()).await;
    let (index, term) = (head.metadata.last_included.index, head.metadata.last_included.term);
    let mut foreign = head.metadata.membership;
    foreign.cluster ^= 1;
    let cases = [
        (Ok(vec![put(index + 2, term)]), "are missing"),
        (Ok(vec![put(index + 1, term), put(index + 1, term)]), "cannot follow"),
        (Ok(vec![put(index, term + 1)]), "another history"),
        (Ok(vec![put(index + 1, term + 1), put(index + 2, term)]), "cannot follow"),
        (Ok(vec![Entry::new(index + 1, term, EntryKind::Membership, foreign.encode())]), "belongs to cluster"),
        (Err(Error::backend("the bucket is gone")), "the bucket is gone"),
    ];
    for (chunk, expected) in cases {
        let error = replayed(dir.path(), vec![chunk], "out").await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert!(replayed(dir.path(), Vec::new(), "base").await.unwrap_err().to_string().contains("already exists"));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2, "only the node and the base");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "asserts a speed"]
async fn replay_performance_reaches_300_000_puts_per_second() {
    let dir = tempfile::tempdir().unwrap();
    let at = base(dir.path()).await.metadata.last_included;
    let (puts, expected) = if cfg!(debug_assertions) { (100_000, 30_000.0) } else { (1_000_000, 300_000.0) };
    let entries: Vec<_> = (1..=puts).map(|number| put(at.index + number, at.term)).collect();
    let chunks: Vec<_> = entries.chunks(8192).map(|chunk| Ok(chunk.to_vec())).collect();
    let (base, begun) = (Archive::open(dir.path().join("base")).unwrap(), Instant::now());
    replay(base, stream::iter(chunks), file_stores, &dir.path().join("out")).await.unwrap();
    let rate = puts as f64 / begun.elapsed().as_secs_f64();
    println!("{rate:.0} puts/s, including the new archive");
    assert!(rate >= expected, "{rate:.0} puts/s");
}
