//! What a start does with the data of an unclean stop: sled's is rebuilt, and the file backend's is loaded from the snapshot.

use std::fs;
use std::path::{Path, PathBuf};

use d_engine::file::{FileKvStore, FileStorageEngine, Files};
use d_engine::recovery::is_sealed;
use d_engine::sled::{Sled, SledKvStore, SledStorageEngine};
use d_engine::storage::directory::copy_dir;
use d_engine::storage::{BackendOptions, Direction, KeyRange, Result, WriteBatch};
use d_engine::{Backend, Error, KvStore as _, Node, NodeBuilder, NodeConfig, StartupError};
use tempfile::TempDir;

use crate::support::hooked::{HookedStore, StoreHooks};
use crate::support::{builder, clone_volume, ready, until};

const KEYS: usize = 8;

fn on<B: Backend>(dir: &Path) -> NodeBuilder {
    builder(NodeConfig::for_dir(dir)).backend::<B>()
}

/// sled stores a value of this size in chunks.
fn value(key: usize) -> Vec<u8> {
    vec![b'a' + key as u8; if key == 0 { 600_000 } else { 100 }]
}

/// Returns the directory of a stopped node with half of its keys in a snapshot, and the rest in the log.
async fn stopped<B: Backend>() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let node = ready(on::<B>(dir.path())).await;
    for key in 0..KEYS {
        node.put(format!("key {key}"), value(key)).await.unwrap();
        if key == KEYS / 2 {
            purge(&node).await;
        }
    }
    node.shutdown().await.unwrap();
    dir
}

async fn purge(node: &Node) {
    let snapshot = node.snapshot().await.unwrap().index;
    until("the log is purged", || node.status().purged == snapshot).await;
}

/// Runs a node, and returns how many keys it has.
async fn keys_in<B: Backend>(dir: &Path) -> usize {
    let (node, mut found) = (ready(on::<B>(dir)).await, 0);
    for key in 0..KEYS {
        found += usize::from(node.get(format!("key {key}")).await.unwrap().value.is_some_and(|it| it == value(key)));
    }
    for name in ["KV_CLOSED", "kv.stale", "kv/kv.stale", "kv.discarded", "kv/kv.discarded", "damaged"] {
        assert!(!dir.join(name).exists(), "{name} exists while the node runs");
    }
    node.shutdown().await.unwrap();
    found
}

fn unseal(dir: &Path) {
    fs::remove_file(dir.join("KV_CLOSED")).unwrap();
}

fn copy_of(dir: &TempDir) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    clone_volume(dir.path(), copy.path());
    copy
}

fn files(path: PathBuf) -> Vec<PathBuf> {
    fs::read_dir(&path).map_or(vec![path], |entries| entries.flat_map(|entry| files(entry.unwrap().path())).collect())
}

/// Flips a bit. A second call restores the file.
fn flip(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes.iter_mut().skip(middle).take(1).for_each(|byte| *byte ^= 1);
    fs::write(path, bytes).unwrap();
}

fn newest_snapshot(dir: &Path) -> PathBuf {
    files(dir.join("snapshots")).into_iter().filter(|path| path.ends_with("snapshot.bin")).max().unwrap()
}

/// sled with the file log, but without the rebuild.
struct TrustedSled;

impl Backend for TrustedSled {
    const NAME: &'static str = "sled";
    type Log = SledStorageEngine;
    type Data = SledKvStore;

    fn open_log(dir: &Path, options: &BackendOptions) -> Result<Self::Log> {
        Sled::open_log(dir, options)
    }
    fn open_data(dir: &Path, options: &BackendOptions) -> Result<Self::Data> {
        Sled::open_data(dir, options)
    }
}

/// A backend that asks for the rebuild, but whose log does not survive power loss.
struct WeakLog;

impl Backend for WeakLog {
    const NAME: &'static str = "sled";
    const REBUILDS_DATA_AFTER_CRASH: bool = true;
    type Log = SledStorageEngine;
    type Data = SledKvStore;

    fn open_log(dir: &Path, _: &BackendOptions) -> Result<Self::Log> {
        SledStorageEngine::open(dir)
    }
    fn open_data(dir: &Path, options: &BackendOptions) -> Result<Self::Data> {
        assert!(!options.is_rebuilt_after_crash);
        Sled::open_data(dir, options)
    }
}

/// A store that loses `key 1` if its directory has a file named `crashed`, and that fails to write the key `fail`.
struct Weak<const REBUILDS: bool>;

impl<const REBUILDS: bool> Backend for Weak<REBUILDS> {
    const NAME: &'static str = "weak";
    const REBUILDS_DATA_AFTER_CRASH: bool = REBUILDS;
    type Log = FileStorageEngine;
    type Data = HookedStore<Self>;

    fn open_log(dir: &Path, options: &BackendOptions) -> Result<Self::Log> {
        Files::open_log(dir, options)
    }
    fn open_data(dir: &Path, options: &BackendOptions) -> Result<Self::Data> {
        assert_eq!(options.is_rebuilt_after_crash, REBUILDS);
        let store = FileKvStore::open(dir)?;
        if dir.join("crashed").exists() {
            let pairs = store.scan(KeyRange::ALL, usize::MAX, Direction::Forward)?;
            store.replace_all(&mut pairs.into_iter().filter(|(key, _)| !key.ends_with(b"key 1")).map(Ok))?;
        }
        Ok(HookedStore::new(store, Self))
    }
}

impl<const REBUILDS: bool> StoreHooks for Weak<REBUILDS> {
    fn before_write(&self, batch: &WriteBatch) -> Result<()> {
        let fails =
            batch.ops.iter().any(|op| matches!(op, d_engine::storage::WriteOp::Put(key, _) if key.ends_with(b"fail")));
        if fails { Err(Error::backend("planted")) } else { Ok(()) }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backend_that_loses_old_keys_in_a_crash_keeps_them_only_with_the_constant() {
    let dir = stopped::<Weak<true>>().await;
    unseal(dir.path());
    fs::write(dir.path().join("kv/crashed"), "").unwrap();
    assert_eq!(keys_in::<Weak<false>>(copy_of(&dir).path()).await, KEYS - 1);
    assert_eq!(keys_in::<Weak<true>>(dir.path()).await, KEYS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backend_that_does_not_say_where_its_stores_are_starts_on_a_copy_only_after_a_takeover() {
    let original = stopped::<Weak<true>>().await;
    let copy = tempfile::tempdir().unwrap();
    copy_dir(original.path(), copy.path()).unwrap();
    let refusal = on::<Weak<true>>(copy.path()).start().await.unwrap_err();
    assert!(refusal.to_string().contains("Backend::store_location"), "{refusal}");
    on::<Weak<true>>(copy.path()).take_over_stores(d_engine::recovery::Takeover::IfCurrent).unwrap();
    assert_eq!(keys_in::<Weak<true>>(copy.path()).await, KEYS);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_log_alone_does_not_protect_sled_from_the_loss_of_an_old_part_of_its_file() {
    // A node was killed after 100 puts, and one segment of sled's file was zeroed. It is a fixture because sled's layout varies.
    let archive = &include_bytes!("../golden/sled-zeroed.tar.zst")[..];
    let dir = tempfile::tempdir().unwrap();
    tar::Archive::new(ruzstd::decoding::StreamingDecoder::new(archive).unwrap()).unpack(dir.path()).unwrap();
    let keys = async |node| ready(node).await.range(d_engine::Range::all()).await.unwrap().records.len();
    assert!(keys(on::<TrustedSled>(copy_of(&dir).path())).await < 100);
    assert_eq!(keys(on::<Sled>(dir.path())).await, 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn data_next_to_a_log_in_sled_keeps_its_journal_and_is_not_sealed() {
    let dir = stopped::<WeakLog>().await;
    assert!(!is_sealed(dir.path()).unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_and_a_drop_seal_the_data_and_a_failed_write_does_not() {
    let dir = stopped::<Weak<true>>().await;
    let dir = dir.path();
    assert!(is_sealed(dir).unwrap());
    // A rebuild would now fail.
    flip(&newest_snapshot(dir));
    drop(ready(on::<Weak<true>>(dir)).await);
    assert!(is_sealed(dir).unwrap());
    let node = ready(on::<Weak<true>>(dir)).await;
    node.put("fail", "").await.unwrap_err();
    drop(node);
    assert!(!is_sealed(dir).unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_in_any_file_of_a_sealed_store_loses_nothing() {
    let dir = stopped::<Sled>().await;
    let mut paths = [files(dir.path().join("kv")), files(dir.path().join("KV_CLOSED"))].concat();
    paths.retain(|path| path.metadata().unwrap().len() > 0);
    for path in paths {
        let copy = copy_of(&dir);
        flip(&copy.path().join(path.strip_prefix(dir.path()).unwrap()));
        let error = is_sealed(copy.path()).unwrap_err().to_string();
        assert!(error.contains(path.file_name().unwrap().to_str().unwrap()), "{error}");
        assert_eq!(keys_in::<Sled>(copy.path()).await, KEYS, "{}", path.display());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_resumes_after_a_crash_at_each_step_twice_in_a_row() {
    fn set_aside(dir: &Path) {
        fs::rename(dir.join("kv"), dir.join("kv.stale")).unwrap();
    }
    type Crash = fn(&Path);
    let crashes: [(&str, Crash); 7] = [
        ("while running", unseal),
        ("while sealing", |dir| fs::rename(dir.join("KV_CLOSED"), dir.join("KV_CLOSED.tmp")).unwrap()),
        ("before removing the seal", set_aside),
        ("while rebuilding", |dir| {
            unseal(dir);
            set_aside(dir);
            SledKvStore::open(dir.join("kv"))
                .unwrap()
                .replace_all(&mut [Ok(("half".into(), "".into()))].into_iter())
                .unwrap();
        }),
        ("while deleting the old data", |dir| {
            unseal(dir);
            fs::create_dir_all(dir.join("kv.stale/sled")).unwrap();
        }),
        ("after renaming the old data for its deletion", |dir| {
            unseal(dir);
            fs::create_dir_all(dir.join("kv.discarded/sled")).unwrap();
            fs::create_dir_all(dir.join("kv/kv.discarded/sled")).unwrap();
        }),
        ("while installing a snapshot", |dir| {
            unseal(dir);
            fs::rename(newest_snapshot(dir).parent().unwrap(), dir.join("snapshots/installing")).unwrap();
        }),
    ];
    let dir = stopped::<Sled>().await;
    for (when, crash) in crashes.into_iter().flat_map(|crash| [crash; 2]) {
        crash(dir.path());
        assert_eq!(keys_in::<Sled>(dir.path()).await, KEYS, "{when}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_an_intact_snapshot_the_start_fails_and_keeps_the_old_data() {
    let dir = stopped::<Sled>().await;
    let (dir, snapshot) = (dir.path(), newest_snapshot(dir.path()));
    let before = fs::read(dir.join("kv/sled/db")).unwrap();
    unseal(dir);
    flip(&snapshot);
    for is_automatic in [false, true] {
        let mut config = NodeConfig::for_dir(dir);
        config.repair.automatic = is_automatic;
        let error = builder(config).start().await.unwrap_err().to_string();
        assert!(error.contains("kv.stale") && error.contains("snapshot.bin"), "{error}");
    }
    fs::rename(dir.join("snapshots"), dir.join("away")).unwrap();
    let error = on::<Sled>(dir).start().await.unwrap_err().to_string();
    assert!(error.contains("kv.stale"), "{error}");
    assert!(fs::read(dir.join("kv.stale/sled/db")).unwrap() == before);
    fs::rename(dir.join("away"), dir.join("snapshots")).unwrap();
    flip(&snapshot);
    assert_eq!(keys_in::<Sled>(dir).await, KEYS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_salvage_uses_unsealed_data_only_if_nothing_else_is_left() {
    let place = tempfile::tempdir().unwrap();
    let dir = &place.path().join("n1");
    copy_dir(stopped::<Sled>().await.path(), dir).unwrap();
    let salvage = async |is_unverified| {
        let survivor =
            d_engine::recovery::Survivor::salvage(dir, Default::default(), |dir| on::<Sled>(dir).into_stores());
        let survivor = survivor.await.unwrap();
        assert_eq!(survivor.salvaged().unwrap().is_unverified, is_unverified);
        survivor
    };
    unseal(dir);
    salvage(false).await;
    flip(&newest_snapshot(dir));
    salvage(true).await;
    // This moves the data to `kv.stale`.
    on::<Sled>(dir).start().await.unwrap_err();
    salvage(true).await.force_new_cluster().await.unwrap();
    assert_eq!(keys_in::<Sled>(dir).await, KEYS);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_its_log_unsealed_data_is_neither_discarded_nor_sealed() {
    let dir = stopped::<Sled>().await;
    unseal(dir.path());
    fs::remove_dir_all(dir.path().join("log")).unwrap();
    assert!(matches!(on::<Sled>(dir.path()).start().await, Err(StartupError::Directory(_))));
    assert!(!is_sealed(dir.path()).unwrap() && !dir.path().join("kv.stale").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn data_on_another_volume_is_rebuilt_there() {
    let (dir, volume) = (stopped::<Sled>().await, tempfile::tempdir().unwrap());
    let kv = dir.path().join("kv");
    fs::rename(&kv, volume.path()).unwrap();
    std::os::unix::fs::symlink(volume.path(), &kv).unwrap();
    fs::write(kv.join("sled/db"), "damaged").unwrap();
    assert_eq!(keys_in::<Sled>(dir.path()).await, KEYS);
    assert!(kv.is_symlink() && is_sealed(dir.path()).unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outdated_checkpoint_is_neither_loaded_nor_rewritten_at_startup() {
    let dir = stopped::<Files>().await;
    let (dir, checkpoint) = (dir.path(), dir.path().join("kv/checkpoint"));
    let outdated = fs::read(&checkpoint).unwrap();
    let node = ready(on::<Files>(dir)).await;
    node.put("later", "value").await.unwrap();
    purge(&node).await;
    let digest = node.digest().await.unwrap().digest;
    node.shutdown().await.unwrap();
    fs::write(&checkpoint, &outdated).unwrap();

    let expect_empty = |machine: d_engine::KvStateMachine| {
        assert_eq!(d_engine::StateMachine::len(&machine), 0);
        Ok(machine)
    };
    flip(&newest_snapshot(dir));
    let error = on::<Files>(dir).start().await.unwrap_err();
    assert!(matches!(error, StartupError::Storage { source: Error::Corrupt { .. }, .. }), "{error}");
    flip(&newest_snapshot(dir));
    let node = ready(on::<Files>(dir).extend_machine(expect_empty)).await;
    assert_eq!(node.digest().await.unwrap().digest, digest);
    assert!(fs::read(&checkpoint).unwrap() == outdated);
    node.shutdown().await.unwrap();
    assert!(fs::read(&checkpoint).unwrap() != outdated);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_unsealed_data_of_another_cluster_is_refused_and_kept() {
    let (ours, theirs) = tokio::join!(stopped::<Sled>(), stopped::<Sled>());
    let (kv, origin) = (ours.path().join("kv"), theirs.path().join("kv"));
    unseal(ours.path());
    fs::remove_dir_all(&kv).and_then(|()| fs::rename(&origin, &kv)).unwrap();
    let error = on::<Sled>(ours.path()).start().await.unwrap_err().to_string();
    assert!(error.contains("the key-value data belongs to cluster"), "{error}");
    fs::rename(&kv, &origin).unwrap();
    assert!(is_sealed(theirs.path()).unwrap());
    assert_eq!(keys_in::<Sled>(ours.path()).await, KEYS);
}
