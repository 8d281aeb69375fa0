//! Deleting and compacting ends a shortage of disk space, and reads work throughout. These tests mount file systems, which requires root.
//!
//! Each backend runs one of its 20 cases by default, and all of them with `SHORTAGES=all`. `PROPTEST_RNG_SEED` varies the fill levels.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use d_engine::access::AccessToken;
use d_engine::cluster::{FailureKind, LocalRouter};
use d_engine::config::Engine;
use d_engine::key_value::{Delete, Put, Txn};
use d_engine::{ClientError, Node, NodeBuilder, NodeConfig};
use d_engine_test_suite::{FileSystem, LoopDisk};
use tokio::time::{Instant, sleep, timeout};

use crate::support::hooked::{HookedStore, StoreHooks};
use crate::support::{
    WITHIN, builder, digests_are_equal, eventually, founder_in_process, make_leader, ready, shut_down, stable_leader,
    until,
};

const MIB: usize = 1 << 20;
const CASES: u64 = 20;
const KEPT_KEYS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Deletion {
    Range,
    SingleKeys,
    /// Deletes more single keys than a store on disk accepts without a compaction.
    Transactions,
    OneLease,
    LeasePerKey,
}

#[derive(Debug)]
struct Case {
    deletion: Deletion,
    has_history: bool,
    data_mib: usize,
    /// Whether the data has moved from the log to a snapshot.
    has_snapshot: bool,
    /// How much of the margin another program takes.
    deficit_mib: usize,
    /// Whether the node restarts between the deletion and the compaction.
    restarts: bool,
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_backend_recovers() {
    recover_from_all(3, builder).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redb_recovers() {
    recover_from_all(2, |config| builder(config).backend::<d_engine_redb::Redb>()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sled_recovers() {
    recover_from_all(0, |config| builder(config.engine(Engine::Sled))).await;
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread")]
async fn rocksdb_recovers() {
    recover_from_all(1, |config| builder(config.engine(Engine::Rocksdb))).await;
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread")]
async fn rocksdb_recovers_with_a_write_buffer_larger_than_the_disk() {
    let Some(disk) = disk() else { return };
    let backend = |mut config: NodeConfig| {
        config.storage.options.set("write_buffer_size", (512 * MIB).to_string());
        builder(config.engine(Engine::Rocksdb))
    };
    recover(&disk, backend, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_deletes_leave_room_for_a_range_delete() {
    let Some(disk) = disk() else { return };
    let node = ready(builder(NodeConfig::for_dir(disk.dir()))).await;
    let reserve = reserve_bytes(&disk);
    // More than the margin, so that no snapshot can purge the log.
    for number in 0..180 {
        node.put(format!("old/{number}"), vec![7; MIB / 2]).await.unwrap();
    }
    fill(&disk, &node, reserve, 15).await;
    // A long key uses as much of the log as several deletes of short ones.
    let key = "k".repeat(20_000);
    let deadline = Instant::now() + 5 * WITHIN;
    loop {
        // Another error is the brief pause in which the node releases its reserve.
        let result = node.delete(key.clone()).await.map(drop);
        if result.as_ref().is_err_and(|error| error.to_string().contains("d-engine delete --prefix")) {
            break;
        }
        assert!(Instant::now() < deadline, "{result:?}");
    }
    assert!(node.get("old/0").await.unwrap().value.is_some());
    eventually(|| node.delete_range(Delete::prefix("old/"))).await;
    eventually(|| node.put("new", "value")).await;
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn restoring_the_access_settings_does_not_copy_deleted_values_onto_a_short_disk() {
    let Some(disk) = disk() else { return };
    let dir = tempfile::tempdir().unwrap();
    let start = || ready(builder(NodeConfig::for_dir(dir.path())).backend::<d_engine_redb::Redb>());
    let keys = || (0..100).map(|number| format!("old/{number}"));
    let node = start().await;
    node.keep_history(Some(Duration::ZERO)).await.unwrap();
    for key in keys() {
        eventually(|| node.put(key.clone(), vec![7; 1_000_000])).await;
    }
    node.shutdown().await.unwrap();
    let store = dir.path().join("kv");
    let earlier_store = disk.dir().join("kv");
    d_engine_core::directory::copy_dir(&store, &earlier_store).unwrap();

    let node = start().await;
    for key in keys() {
        node.delete(key).await.unwrap();
    }
    node.access_on(&AccessToken::generate("admin").unwrap()).await.unwrap();
    node.shutdown().await.unwrap();

    // As after a crash, the store lacks the deletions. Its volume has no room for a copy of their values.
    std::fs::remove_dir_all(&store).unwrap();
    std::os::unix::fs::symlink(&earlier_store, &store).unwrap();
    let filler = File::create(disk.dir().with_file_name("filler")).unwrap();
    let space = rustix::fs::fstatvfs(&filler).unwrap();
    let excess = space.f_bavail * space.f_frsize - 48 * MIB as u64;
    rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, excess).unwrap();

    let node = start().await;
    let read = node.get("old/99").await.unwrap();
    assert!(read.value.is_none());
    eventually(|| node.compact(read.revision)).await;
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_a_smaller_disk_recovers() {
    recover_follower(builder).await;
    if runs_all() {
        recover_follower(|config| builder(config).backend::<d_engine_redb::Redb>()).await;
        recover_follower(|config| builder(config.engine(Engine::Sled))).await;
        if cfg!(feature = "rocksdb") {
            recover_follower(|config| builder(config.engine(Engine::Rocksdb))).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_follower_accepts_its_backlog_once_the_quorum_needs_it() {
    let Some(disk) = disk() else { return };
    let dir = tempfile::tempdir().unwrap();
    let [leader, other, follower] = cluster(dir.path(), &disk, builder).await;
    fill(&disk, &follower, reserve_bytes(&disk), 20).await;
    // More than a follower accepts without room.
    for _ in 0..12 {
        eventually(|| leader.put("old", vec![7; MIB / 2])).await;
    }
    other.shutdown().await.unwrap();
    eventually(|| leader.delete("old")).await;
    assert!(eventually(|| follower.get("old")).await.value.is_none());
    shut_down([follower, leader]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_does_not_fill_the_margin_with_a_copy_of_the_state() {
    let Some(disk) = disk() else { return };
    let start = || ready(builder(NodeConfig::for_dir(disk.dir())));
    let node = start().await;
    for number in 0..16 {
        eventually(|| node.put(format!("key/{number}"), vec![7; MIB / 2])).await;
    }
    fill(&disk, &node, reserve_bytes(&disk), 4).await;
    node.shutdown().await.unwrap();
    assert!(disk.dir().join("kv/checkpoint").metadata().map_or(0, |file| file.len()) < MIB as u64);

    let node = start().await;
    assert!(node.get("key/15").await.unwrap().value.is_some());
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_does_not_fill_the_margin_with_the_watch_history() {
    let Some(disk) = disk() else { return };
    let start = || ready(builder(NodeConfig::for_dir(disk.dir())));
    let node = start().await;
    for _ in 0..24 {
        eventually(|| node.put("old", vec![7; MIB / 2])).await;
    }
    let deleted = node.delete("old").await.unwrap();
    fill(&disk, &node, reserve_bytes(&disk), 4).await;
    node.shutdown().await.unwrap();
    assert!(disk.dir().join("kv/checkpoint").metadata().unwrap().len() < MIB as u64);

    let node = start().await;
    assert_eq!(node.get("old").await.unwrap().revision, deleted.revision);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_third_ends_a_shortage_if_one_copy_of_the_rest_fits() {
    for restarts in [false, true] {
        let Some(disk) = disk() else { return };
        let start = || ready(builder(NodeConfig::for_dir(disk.dir())));
        let mut node = start().await;
        let reserve = reserve_bytes(&disk);
        for number in 0..108 {
            eventually(|| node.put(format!("{}/{number}", number % 3), vec![7; MIB / 2])).await;
        }
        eventually(|| node.snapshot()).await;
        fill(&disk, &node, reserve, 0).await;
        eventually(|| node.delete_range(Delete::prefix("0/"))).await;
        if restarts {
            node.shutdown().await.unwrap();
            node = start().await;
        }
        eventually(|| node.put("new", "value")).await;
        assert_eq!(node.digest().await.unwrap().keys, 73);
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_third_ends_a_shortage_on_redb_although_no_copy_of_the_rest_fits() {
    // Large values whose pages become free, and small ones that share their pages with the others.
    for (value_bytes, is_scattered) in [(1_000_000, false), (1_000, true)] {
        let Some(disk) = disk() else { return };
        let mut config = NodeConfig::for_dir(disk.dir());
        (config.snapshot.checkpoints, config.snapshot.bytes) = (true, 4 * MIB as u64);
        config.storage.segment_bytes_max = 4 * MIB as u64;
        let node = ready(builder(config).backend::<d_engine_redb::Redb>()).await;
        let reserve = reserve_bytes(&disk);
        let keys = Vec::from_iter((0..90_000_000 / value_bytes).map(|number| format!("{number:06}")));
        let value = Bytes::from(vec![7; value_bytes]);
        for keys in keys.chunks((1_000_000 / value_bytes).min(100)) {
            let puts = || keys.iter().map(|key| Put::new(key.clone(), value.clone()));
            eventually(|| node.txn(puts().fold(Txn::new(), Txn::then))).await;
        }
        eventually(|| node.snapshot()).await;
        fill(&disk, &node, reserve, 0).await;
        let advice = node.status().failure.unwrap();
        assert!(advice.contains("or delete at least"), "{advice}");

        let third = Vec::from_iter(keys.iter().step_by(if is_scattered { 3 } else { 1 }).take(keys.len() / 3));
        for keys in third.chunks(100) {
            let deletes = || keys.iter().map(|key| Delete::key((*key).clone()));
            eventually(|| node.txn(deletes().fold(Txn::new(), Txn::then))).await;
        }
        let store = disk.dir().join("kv/store");
        until("the file has shrunk", || 512 * store.metadata().unwrap().blocks() < 90_000_000).await;
        eventually(|| node.put("new", "value")).await;
        assert_eq!(node.digest().await.unwrap().keys, (keys.len() - third.len() + 1) as u64);
        node.shutdown().await.unwrap();
    }
}

#[test]
fn redb_commits_a_buffer_in_steps_if_its_worst_case_does_not_fit() {
    use d_engine_core::{Backend as _, BackendOptions, Direction, KeyRange, KvStore as _, WriteBatch};
    let Some(disk) = disk() else { return };
    let open = || d_engine_redb::Redb::open_data(disk.dir(), &BackendOptions::default()).unwrap();
    let store = open();
    let filler = File::create(disk.dir().with_file_name("filler")).unwrap();
    let space = rustix::fs::fstatvfs(&filler).unwrap();
    let excess = space.f_bavail * space.f_frsize - 64 * MIB as u64;
    rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, excess).unwrap();
    let mut model = std::collections::BTreeMap::new();
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..300 {
        let mut batch = WriteBatch::new();
        for _ in 0..100 {
            let key = Bytes::from(random.u16(..).to_string());
            batch.put(key.clone(), round.to_string());
            model.insert(key, Bytes::from(round.to_string()));
        }
        batch.delete(model.pop_first().unwrap().0);
        store.write(batch).unwrap();
    }
    store.flush().unwrap();
    drop(store);
    assert!(open().scan(KeyRange::ALL, usize::MAX, Direction::Forward).unwrap().into_iter().eq(model));
}

#[test]
fn redb_takes_smaller_contents_after_its_commits_have_used_up_the_room() {
    use d_engine_core::{Backend as _, BackendOptions, Error, KvStore as _};
    let Some(disk) = disk() else { return };
    let store = d_engine_redb::Redb::open_data(disk.dir(), &BackendOptions::default()).unwrap();
    let replace =
        |pairs: u8| store.replace_all(&mut (0..pairs).map(|key| Ok((vec![key].into(), vec![7; MIB / 2].into()))));
    let filler = File::create(disk.dir().with_file_name("filler")).unwrap();
    let leave_only_the_reserve = || {
        let space = rustix::fs::fstatvfs(&filler).unwrap();
        let len = filler.metadata().unwrap().len() + space.f_bavail * space.f_frsize - 32 * MIB as u64;
        rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, len).unwrap();
    };
    replace(40).unwrap();
    leave_only_the_reserve();
    assert!(matches!(replace(40), Err(Error::NoSpace { .. })));
    assert!(store.get(&[39]).unwrap().is_some());
    replace(1).unwrap();
    assert!(store.get(&[39]).unwrap().is_none());

    leave_only_the_reserve();
    assert!(matches!(replace(8), Err(Error::NoSpace { .. })), "the next commit would have no room");
}

/// Records how many snapshots exist, complete or not, when the store is first flushed.
struct FirstFlush {
    snapshots: PathBuf,
    found: Arc<OnceLock<usize>>,
}

impl StoreHooks for FirstFlush {
    fn before_flush(&self) -> Result<(), d_engine::Error> {
        let entries = std::fs::read_dir(&self.snapshots).into_iter().flatten().flatten();
        self.found.get_or_init(|| entries.filter(|entry| entry.path().is_dir()).count());
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_on_disk_is_flushed_before_a_snapshot_takes_the_room() {
    let dir = tempfile::tempdir().unwrap();
    let found = Arc::new(OnceLock::new());
    let hooks = FirstFlush { snapshots: dir.path().join("snapshots"), found: Arc::clone(&found) };
    let machine = d_engine::KvStateMachine::new(HookedStore::new(d_engine::mem::MemKvStore::new(), hooks)).unwrap();
    let node = ready(builder(NodeConfig::for_dir(dir.path())).state_machine(Arc::new(machine))).await;
    node.put("key", "value").await.unwrap();
    assert_eq!(found.get(), None);
    node.snapshot().await.unwrap();
    assert_eq!(found.get(), Some(&0));
    node.shutdown().await.unwrap();
}

/// Whether a write in the store's own thread has run into the full disk.
struct Poison(Arc<AtomicBool>);

impl StoreHooks for Poison {
    fn before_flush(&self) -> Result<(), d_engine::Error> {
        if self.0.load(Ordering::Relaxed) {
            return Err(d_engine::Error::Poisoned { why: "writing: No space left on device (os error 28)".into() });
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_node_with_a_poisoned_store_serves_reads_until_there_is_room_to_reopen_it() {
    let Some(disk) = disk() else { return };
    let is_poisoned = Arc::new(AtomicBool::new(false));
    let store = HookedStore::new(d_engine::mem::MemKvStore::new(), Poison(Arc::clone(&is_poisoned)));
    let machine = Arc::new(d_engine::KvStateMachine::new(store).unwrap());
    let node = ready(builder(NodeConfig::for_dir(disk.dir())).state_machine(machine)).await;
    node.put("key", "value").await.unwrap();
    fill(&disk, &node, reserve_bytes(&disk), 0).await;
    is_poisoned.store(true, Ordering::Relaxed);

    let filler = File::options().write(true).open(disk.dir().with_file_name("filler")).unwrap();
    filler.set_len(filler.metadata().unwrap().len() - 32 * MIB as u64).unwrap();
    until("the shortage has ended", || node.report().failure_kind.is_none()).await;
    assert!(timeout(Duration::from_secs(1), node.failed()).await.is_err());
    assert!(node.get("key").await.unwrap().value.is_some());

    filler.set_len(0).unwrap();
    let failure = timeout(WITHIN, node.failed()).await.unwrap().to_string();
    assert!(failure.contains("must be reopened"), "{failure}");
    assert_eq!(node.report().failure_kind, Some(FailureKind::DiskFull));
    // The shutdown reports the same failure.
    let _ = node.shutdown().await;
}

/// Writes more than one follower's disk can hold, and deletes it again.
async fn recover_follower(backend: fn(NodeConfig) -> NodeBuilder) {
    let Some(disk) = disk() else { return };
    let dir = tempfile::tempdir().unwrap();
    let nodes = cluster(dir.path(), &disk, backend).await;
    let [leader, _, follower] = &nodes;
    // On a disk of this size, the margin is about twice the reserve.
    let reserve = reserve_bytes(&disk);
    let capacity = 2 * reserve + 40 * MIB as u64;
    let filler = File::create(disk.dir().with_file_name("filler")).unwrap();
    let space = rustix::fs::fstatvfs(&filler).unwrap();
    let excess = space.f_bavail * space.f_frsize + reserve - capacity;
    rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, excess).unwrap();

    let mut value = vec![0; MIB / 2];
    fastrand::Rng::with_seed(1).fill(&mut value);
    let value = Bytes::from(value);
    eventually(|| leader.keep_history(Some(Duration::ZERO))).await;
    eventually(|| leader.put("kept", value.clone())).await;
    eventually(|| follower.get("kept")).await;
    for number in 0..capacity / value.len() as u64 + 16 {
        eventually(|| leader.put(format!("old/{number}"), value.clone())).await;
    }
    until("the follower is short of space", || follower.report().failure_kind == Some(FailureKind::DiskFull)).await;
    assert!(follower.get_local("kept").await.unwrap().value.unwrap() == value);

    let revision = eventually(|| leader.delete_range(Delete::prefix("old/"))).await.revision;
    eventually(|| leader.compact(revision)).await;
    eventually(|| leader.put("new", "value")).await;
    let index = leader.status().applied;
    until("the follower has caught up", || follower.status().applied >= index).await;
    until("the follower has room", || follower.report().failure_kind.is_none()).await;
    digests_are_equal(&nodes).await;
    shut_down(nodes).await;
}

/// Starts a leader and a follower in `dir`, and a second follower on `disk`.
async fn cluster(dir: &Path, disk: &LoopDisk, backend: fn(NodeConfig) -> NodeBuilder) -> [Node; 3] {
    let router = LocalRouter::new();
    let config = |id: u64, dir: &Path| stable_leader(founder_in_process(id, dir));
    let nodes = [
        builder(config(1, &dir.join("1"))).in_process(&router).start().await.unwrap(),
        builder(config(2, &dir.join("2"))).in_process(&router).start().await.unwrap(),
        backend(config(3, disk.dir())).in_process(&router).start().await.unwrap(),
    ];
    for node in &nodes {
        node.wait_ready(WITHIN).await.unwrap();
    }
    make_leader(&nodes[0], 1).await;
    nodes
}

async fn recover_from_all(sample: u64, backend: fn(NodeConfig) -> NodeBuilder) {
    for number in (0..CASES).filter(|number| runs_all() || *number == sample) {
        let Some(disk) = disk() else { return };
        recover(&disk, backend, number).await;
    }
}

fn runs_all() -> bool {
    std::env::var("SHORTAGES").is_ok_and(|cases| cases == "all")
}

fn disk() -> Option<LoopDisk> {
    // Written to the stream itself, because the test harness hides what passing tests print.
    let report = |why| drop(writeln!(std::io::stderr().lock(), "recovery from a shortage: not checked, {why}"));
    LoopDisk::make(FileSystem::Ext4).map_err(report).ok()
}

#[expect(clippy::print_stdout, reason = "the output of a failed test shows its seed")]
async fn recover(disk: &LoopDisk, backend: fn(NodeConfig) -> NodeBuilder, number: u64) {
    use Deletion::{LeasePerKey, OneLease, Range, SingleKeys, Transactions};
    let seed: u64 = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(seed.wrapping_mul(CASES).wrapping_add(number));
    let case = Case {
        deletion: [Range, SingleKeys, Transactions, OneLease, LeasePerKey][number as usize % 5],
        has_history: number < 15,
        data_mib: random.usize(32..64),
        has_snapshot: random.bool(),
        deficit_mib: random.usize(..16),
        restarts: random.bool(),
    };
    println!("PROPTEST_RNG_SEED={seed}, case {number}: {case:?}");
    let mut value = vec![0; if case.deletion == Transactions { 15_000 } else { 500_000 }];
    random.fill(&mut value);
    let value = Bytes::from(value);
    // One deletion can copy all the data into the history.
    let start = || ready(backend(NodeConfig::for_dir(disk.dir()).request_timeout_ms(WITHIN.as_millis() as u64)));

    let mut node = start().await;
    let reserve = reserve_bytes(disk);
    let written = write(&node, &case, &value).await;
    fill(disk, &node, reserve, case.deficit_mib).await;
    let has_compacted = delete(&node, case.deletion, &written).await;
    let stays_in_place = case.has_history && case.deletion == Transactions && node.report().quota.is_none();
    assert_eq!(has_compacted, stays_in_place, "only a store on disk, which has no quota, asks for a compaction");
    if case.restarts {
        node.shutdown().await.unwrap();
        node = start().await;
    }
    let revision = node.get("kept/0").await.unwrap().revision;
    if case.has_history {
        let (last, _) = written.last().unwrap();
        assert!(node.get_at(last.clone(), revision - 1).await.unwrap().value.unwrap() == value);
        eventually(|| node.compact(revision)).await;
    }
    let deadline = Instant::now() + WITHIN;
    while let Err(error) = node.put("new", "value").await {
        assert!(Instant::now() < deadline, "{case:?}: {error}");
        assert!(node.get("kept/0").await.unwrap().value.unwrap() == value);
        sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(node.digest().await.unwrap().keys, KEPT_KEYS as u64 + 1);
    node.shutdown().await.unwrap();
}

/// Writes the data, or as much as fits. Returns the keys to delete, with their leases.
async fn write(node: &Node, case: &Case, value: &Bytes) -> Vec<(String, u64)> {
    if case.has_history {
        node.keep_history(Some(Duration::ZERO)).await.unwrap();
    }
    for number in 0..KEPT_KEYS {
        node.put(format!("kept/{number}"), value.clone()).await.unwrap();
    }
    let keys = Vec::from_iter((0..case.data_mib * MIB / value.len()).map(|number| format!("old/{number:020}")));
    let mut written = Vec::new();
    for (number, keys) in (1..).zip(keys.chunks(MIB / 2 / value.len())) {
        let lease = match case.deletion {
            Deletion::OneLease => 1,
            Deletion::LeasePerKey => number,
            Deletion::Range | Deletion::SingleKeys | Deletion::Transactions => 0,
        };
        let put = async {
            if lease == number {
                node.lease_grant_as(lease, Duration::from_secs(3_600)).await?;
            }
            let puts = keys.iter().map(|key| Put::new(key.clone(), value.clone()));
            let puts = puts.map(|put| if lease == 0 { put } else { put.lease(lease) });
            node.txn(puts.fold(Txn::new(), Txn::then)).await
        };
        match put.await {
            Ok(_) => written.extend(keys.iter().map(|key| (key.clone(), lease))),
            Err(ClientError::Unavailable { why }) if why.contains("disk is full") => return written,
            Err(error) => panic!("{error}"),
        }
    }
    if case.has_snapshot {
        // The snapshot may not fit, which is one more state to recover from.
        let _ = node.snapshot().await;
    }
    written
}

/// Takes space as another program would, including what the node frees in response, until the shortage lasts.
async fn fill(disk: &LoopDisk, node: &Node, reserve: u64, deficit_mib: usize) {
    let filler = File::create(disk.dir().with_file_name("filler")).unwrap();
    let space = rustix::fs::fstatvfs(&filler).unwrap();
    // On a disk of this size, the margin is about twice the reserve.
    let target = 2 * reserve - ((deficit_mib + 1) * MIB) as u64;
    let deadline = Instant::now() + WITHIN;
    let mut short_polls = 0;
    let mut free = 0;
    while short_polls < 15 {
        let earlier_free =
            std::mem::replace(&mut free, rustix::fs::fstatvfs(&filler).unwrap().f_bavail * space.f_frsize);
        assert!(Instant::now() < deadline, "the node does not become short of space");
        if node.report().failure_kind == Some(FailureKind::DiskFull) {
            // A flush, a snapshot or a purge in progress may yet end the shortage.
            let is_busy = free.abs_diff(earlier_free) >= MIB as u64 || disk.dir().join("snapshots/building").exists();
            short_polls = if is_busy { 0 } else { short_polls + 1 };
        } else {
            short_polls = 0;
            let excess = (free + reserve_bytes(disk)).saturating_sub(target);
            let end = filler.metadata().unwrap().len();
            // This fails if there is no excess, or if the node has just taken it.
            let _ = rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), end, excess);
        }
        sleep(Duration::from_millis(50)).await;
    }
}

fn reserve_bytes(disk: &LoopDisk) -> u64 {
    disk.dir().join("RESERVE").metadata().map_or(0, |file| 512 * file.blocks())
}

/// Returns whether the node has asked for a compaction.
async fn delete(node: &Node, deletion: Deletion, written: &[(String, u64)]) -> bool {
    let mut has_compacted = false;
    let keys_per_request = match deletion {
        Deletion::Range | Deletion::OneLease => written.len(),
        Deletion::SingleKeys | Deletion::LeasePerKey => 1,
        Deletion::Transactions => 100,
    };
    for keys in written.chunks(keys_per_request) {
        let (key, lease) = &keys[0];
        let request = || async {
            match deletion {
                Deletion::Range => node.delete_range(Delete::prefix("old/")).await.map(drop),
                Deletion::SingleKeys => node.delete(key.clone()).await.map(drop),
                Deletion::OneLease | Deletion::LeasePerKey => node.lease_revoke(*lease).await.map(drop),
                Deletion::Transactions => {
                    let deletes = keys.iter().map(|(key, _)| Delete::key(key.clone()));
                    node.txn(deletes.fold(Txn::new(), Txn::then)).await.map(drop)
                }
            }
        };
        if let Err(error) = request().await {
            let why = error.to_string();
            let (_, advice) = why.split_once("(d-engine compact ").unwrap_or_else(|| panic!("{why}"));
            node.compact(advice.split_once(')').unwrap().0.parse().unwrap()).await.unwrap();
            eventually(request).await;
            has_compacted = true;
        }
        assert!(node.get(key.clone()).await.unwrap().value.is_none());
    }
    has_compacted
}
