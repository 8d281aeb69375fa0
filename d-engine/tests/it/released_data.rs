//! The directories that released versions have written open whole, with the state that those versions had in them.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine::archive::{Archive, SaveOptions, save};
use d_engine::file::{FileKvStore, FileStorageEngine};
use d_engine::sled::{SledKvStore, SledStorageEngine};
use d_engine::state_machine::SnapshotContent;
use d_engine::{KvStateMachine, KvStore, LocalRouter, Node, StorageEngine};

use crate::support;

/// What the released binary says about an archive of the state (`d-engine snapshot inspect`).
struct State {
    digest: &'static str,
    revision: u64,
    keys: u64,
}

/// Unpacks the directories of three nodes, starts them twice, and compares their states.
async fn open_whole<L: StorageEngine, D: KvStore>(
    archive: &str,
    directory: &str,
    expected: State,
    log: impl Fn(&Path) -> L,
    data: impl Fn(&Path) -> D,
) {
    let unpacked = tempfile::tempdir().unwrap();
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../released/data").join(archive);
    let decoder = ruzstd::decoding::StreamingDecoder::new(File::open(packed).unwrap()).unwrap();
    tar::Archive::new(decoder).unpack(unpacked.path()).unwrap();
    for start in ["first", "second"] {
        // Their membership has addresses of sockets that are not there any more.
        let router = LocalRouter::new();
        let mut nodes: Vec<Node> = Vec::new();
        for id in 1..=3 {
            let dir: PathBuf = unpacked.path().join(directory).join(format!("n{id}"));
            let config = support::founder_in_process(id, &dir);
            let node = support::builder(config).in_process(&router).storage_engine(Arc::new(log(&dir)));
            let machine = Arc::new(KvStateMachine::new(data(&dir)).unwrap());
            nodes.push(node.state_machine(machine).start().await.unwrap());
        }
        for node in &nodes {
            node.wait_ready(support::WITHIN).await.unwrap();
            // Not the node's own state alone: everything that the cluster has committed.
            let (snapshot, path) = (node.fetch_snapshot(false).await.unwrap(), unpacked.path().join("archive"));
            save(snapshot, &path, SaveOptions::default().replacing(), |_, _| {}).await.unwrap();
            let found = SnapshotContent::read(Archive::open(&path).unwrap().snapshot().unwrap()).unwrap();
            let found = (found.digest.to_string(), found.revision, found.keys);
            assert_eq!(found, (expected.digest.to_owned(), expected.revision, expected.keys), "at the {start} start");
        }
        support::shut_down(nodes).await;
    }
}

fn file_log(dir: &Path) -> FileStorageEngine {
    FileStorageEngine::open(dir.join("log")).unwrap()
}

fn file_data(dir: &Path) -> FileKvStore {
    FileKvStore::open(dir.join("kv")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_5db9283() {
    let digest = "0de788a4d340d9a2adf7529971909ae3e8f30c27c6257b4e5269c179382b80d8";
    let expected = State { digest, revision: 95, keys: 94 };
    open_whole("5db9283/file.tar.zst", "cluster", expected, file_log, file_data).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_5db9283_whose_nodes_were_killed() {
    let digest = "0c7a02e4d40edd9e1c7416dd9cd86177d7771c7958d7d3b993195e83bbcad821";
    let expected = State { digest, revision: 50, keys: 50 };
    open_whole("5db9283/file-killed.tar.zst", "killed", expected, file_log, file_data).await;
}

/// What the example `three-nodes-standalone` has written on every backend.
const STANDALONE: State =
    State { digest: "9ba9a7ec0be37aa25bce60ff6af4e88a22da05da8c61aeaf8bb850cb9553fd54", revision: 43, keys: 41 };

#[tokio::test(flavor = "multi_thread")]
async fn sled_of_5db9283() {
    let log = |dir: &Path| SledStorageEngine::open(dir.join("log")).unwrap();
    let data = |dir: &Path| SledKvStore::open(dir.join("data")).unwrap();
    open_whole("5db9283/sled.tar.zst", "st-sled", STANDALONE, log, data).await;
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread")]
async fn rocksdb_of_5db9283() {
    use d_engine::rocksdb::{RocksKvStore, RocksStorageEngine};
    let log = |dir: &Path| RocksStorageEngine::open(dir.join("log")).unwrap();
    let data = |dir: &Path| RocksKvStore::open(dir.join("data")).unwrap();
    open_whole("5db9283/rocksdb.tar.zst", "st-rocksdb", STANDALONE, log, data).await;
}
