//! A node on every combination of log backend and data backend, and snapshot transfers between them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine::archive::{SaveOptions, save};
use d_engine::config::Engine;
use d_engine::file::{FileKvStore, FileStorageEngine};
use d_engine::mem::MemKvStore;
use d_engine::recovery::{SalvageOptions, Survivor};
use d_engine::sled::{SledKvStore, SledStorageEngine};
use d_engine::state_machine::SnapshotContent;
use d_engine::storage::BackendOptions;
use d_engine::{Backend as _, KvStateMachine, KvStore, Node, NodeConfig, StorageEngine};
use d_engine_redb::{Redb, RedbKvStore};
use d_engine_test_suite::snapshot_matrix;

use crate::support;

async fn start(dir: &Path, log: impl StorageEngine, data: impl KvStore) -> Node {
    let node = support::builder(NodeConfig::new(1, dir)).storage_engine(Arc::new(log));
    support::ready(node.state_machine(Arc::new(KvStateMachine::new(data).unwrap()))).await
}

/// Writes, restarts and reads twice over, the present and the past.
async fn writes_survive<L: StorageEngine, D: KvStore>(log: impl Fn(&Path) -> L, data: impl Fn(&Path) -> D) {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut revisions = Vec::new();
    for round in 0..3 {
        let node = start(dir, log(&dir.join("log")), data(&dir.join("data"))).await;
        for key in 0..round * 10 {
            let got = node.get(format!("key {key}")).await.unwrap();
            assert_eq!(got.value.as_deref(), Some(key.to_string().as_bytes()), "round {round}");
        }
        for key in round * 10..round * 10 + 10 {
            node.put(format!("key {key}"), key.to_string()).await.unwrap();
        }
        node.keep_history(Some(std::time::Duration::ZERO)).await.unwrap();
        revisions.push(node.put("round", round.to_string()).await.unwrap().revision);
        for (earlier, revision) in revisions.iter().enumerate() {
            assert_eq!(node.get_at("round", *revision).await.unwrap().value.unwrap(), earlier.to_string());
        }
        node.shutdown().await.unwrap();
    }
}

fn file_log(dir: &Path) -> FileStorageEngine {
    FileStorageEngine::open(dir).unwrap()
}

fn file_data(dir: &Path) -> FileKvStore {
    FileKvStore::open(dir).unwrap()
}

fn redb_data(dir: &Path) -> RedbKvStore {
    Redb::open_data(dir, &BackendOptions::default()).unwrap()
}

fn sled_log(dir: &Path) -> SledStorageEngine {
    SledStorageEngine::open(dir).unwrap()
}

fn sled_data(dir: &Path) -> SledKvStore {
    SledKvStore::open(dir).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn file_log_and_redb_data() {
    writes_survive(file_log, redb_data).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_log_and_sled_data() {
    writes_survive(file_log, sled_data).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sled_log_and_file_data() {
    writes_survive(sled_log, file_data).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sled_log_and_sled_data() {
    writes_survive(sled_log, sled_data).await;
}

/// Destroys first the state and then the log of a stopped node, and salvages what is left each time.
async fn salvage_takes_what_is_left(engine: Engine) {
    let place = tempfile::tempdir().unwrap();
    let dir = &place.path().join("n1");
    let mut config = NodeConfig::new(1, dir);
    config.storage.engine = Some(engine);
    let node = support::ready(support::builder(config)).await;
    for key in 0..8 {
        node.put(format!("key {key}"), "value").await.unwrap();
        if key == 2 {
            node.snapshot().await.unwrap();
        }
    }
    node.shutdown().await.unwrap();
    drop(node);

    let salvage =
        || Survivor::salvage(dir, SalvageOptions::default(), move |dir| d_engine::recovery::stores(dir, Some(engine)));
    for (destroyed, uses_snapshot, is_log_lost, keys) in
        [("nothing", false, false, 8), ("kv", true, false, 8), ("log", true, true, 3)]
    {
        for (path, bytes) in image(&dir.join(destroyed)) {
            std::fs::write(path, vec![0xa5; bytes.len()]).unwrap();
        }
        let (before, survivor) = (image(dir), salvage().await.unwrap());
        let salvaged = survivor.salvaged().unwrap().clone();
        assert_eq!((salvaged.snapshot.is_some(), salvaged.is_log_lost), (uses_snapshot, is_log_lost), "{destroyed}");
        let (source, out) = (survivor.into_snapshot().await.unwrap(), tempfile::tempdir().unwrap());
        let mut archive = save(source, out.path().join("archive"), SaveOptions::default(), |_, _| {}).await.unwrap();
        assert_eq!(SnapshotContent::read(archive.snapshot().unwrap()).unwrap().keys, keys, "{destroyed}");
        assert!(image(dir) == before, "the directory was changed");
    }
    salvage().await.unwrap().force_new_cluster().await.unwrap();
    let node = support::ready(support::builder(NodeConfig::new(1, dir))).await;
    assert_eq!(node.get("key 2").await.unwrap().value.unwrap(), "value");
    assert_eq!(d_engine::storage::engine_of(dir).unwrap(), Some(engine));
    node.shutdown().await.unwrap();
}

/// Returns the files below `dir` and their contents.
fn image(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let files = |path: PathBuf| {
        if path.is_dir() { image(&path) } else { [(path.clone(), std::fs::read(path).unwrap())].into() }
    };
    paths.flat_map(files).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_directory_is_salvaged() {
    salvage_takes_what_is_left(Engine::File).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redb_directory_is_salvaged() {
    salvage_takes_what_is_left(Engine::register::<Redb>()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sled_directory_is_salvaged() {
    salvage_takes_what_is_left(Engine::Sled).await;
}

#[test]
fn a_snapshot_of_any_storage_is_a_snapshot_of_all() {
    let dir = tempfile::tempdir().unwrap();
    let (file, sled) = (file_data(&dir.path().join("file")), sled_data(&dir.path().join("sled")));
    let mem = MemKvStore::new();
    let redb = redb_data(&dir.path().join("redb"));
    #[cfg(feature = "rocksdb")]
    let rocksdb = rocksdb::rocksdb_data(&dir.path().join("rocksdb"));
    let stores: &[(&str, &dyn KvStore)] = &[
        ("file", &file),
        ("mem", &mem),
        ("redb", &redb),
        #[cfg(feature = "rocksdb")]
        ("rocksdb", &rocksdb),
        ("sled", &sled),
    ];
    snapshot_matrix(stores).unwrap();
}

/// With the feature `rocksdb`, which is not among those that the tests switch on by themselves.
#[cfg(feature = "rocksdb")]
mod rocksdb {
    use d_engine::rocksdb::{RocksKvStore, RocksStorageEngine};

    use super::*;

    fn rocksdb_log(dir: &Path) -> RocksStorageEngine {
        RocksStorageEngine::open(dir).unwrap()
    }

    pub(crate) fn rocksdb_data(dir: &Path) -> RocksKvStore {
        RocksKvStore::open(dir).unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn file_log_and_rocksdb_data() {
        writes_survive(file_log, rocksdb_data).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rocksdb_log_and_file_data() {
        writes_survive(rocksdb_log, file_data).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rocksdb_log_and_rocksdb_data() {
        writes_survive(rocksdb_log, rocksdb_data).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_rocksdb_directory_is_salvaged() {
        salvage_takes_what_is_left(Engine::Rocksdb).await;
    }
}
