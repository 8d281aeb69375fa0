//! Read errors that pass cause no repair, and lasting ones never cost a cluster its quorum.

use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use d_engine::cluster::CheckVerdict::{Equal, NoMajority};
use d_engine::cluster::LocalRouter;
use d_engine::file::{FileKvStore, FileStorageEngine};
use d_engine::mem::MemKvStore;
use d_engine::state_machine::Result;
use d_engine::storage::{Error, HardState, MetaStore, StorageEngine as _};
use d_engine::{KvStateMachine, Node, NodeBuilder, NodeConfig, StartupError};
use d_engine_api::{ClusterView, NodeAnswer};

use crate::support::faulty::{Fault, FaultyEngine, Step};
use crate::support::hooked::{HookedStore, StoreHooks};
use crate::support::{alter, builder, eventually, founder_in_process, ready, shut_down, until};

/// More failures than a test has time for.
const LASTING: u64 = u64::MAX / 2;

/// Fails a number of reads.
#[derive(Default)]
struct Failures(AtomicU64);

impl Failures {
    fn set(&self, count: u64) {
        self.0.store(count, SeqCst);
    }

    fn left(&self) -> u64 {
        self.0.load(SeqCst)
    }

    fn read(&self) -> Result<()> {
        match self.0.fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1)) {
            Ok(_) => Err(Error::corrupt("sector 7")),
            Err(_) => Ok(()),
        }
    }
}

impl Fault for Failures {
    fn at(&self, step: Step) -> Result<()> {
        if step == Step::ReadLog { self.read() } else { Ok(()) }
    }
}

/// The faults of one node.
#[derive(Default)]
struct Disk {
    hard_state: Failures,
    /// A save repairs the hard state.
    is_writable: AtomicBool,
    scans: Failures,
    /// Damage to the state that only a scrub reads.
    scrubs: Failures,
    /// Scrubs miss the failures of `scans`.
    is_cached: AtomicBool,
    /// Scrubs fail for another reason than damage.
    is_offline: AtomicBool,
    /// The state of the node's current run.
    state: Mutex<MemKvStore>,
}

struct Meta(Arc<dyn MetaStore>, Arc<Disk>);

impl MetaStore for Meta {
    fn save_hard_state(&self, state: &HardState) -> Result<()> {
        if self.1.is_writable.load(SeqCst) {
            self.1.hard_state.set(0);
        }
        self.0.save_hard_state(state)
    }

    fn load_hard_state(&self) -> Result<Option<HardState>> {
        self.1.hard_state.read().and_then(|()| self.0.load_hard_state())
    }
}

impl StoreHooks for Arc<Disk> {
    fn before_scan(&self) -> Result<()> {
        self.scans.read()
    }

    fn scrub(&self) -> Option<Result<()>> {
        if self.is_offline.load(SeqCst) {
            return Some(Err(Error::backend("the volume is offline")));
        }
        Some(self.scrubs.read().and_then(|()| if self.is_cached.load(SeqCst) { Ok(()) } else { self.scans.read() }))
    }
}

fn on_disk(config: NodeConfig, scrub_interval_ms: u64, disk: &Arc<Disk>) -> NodeBuilder {
    let mut config = config.automatic_repair(true).heartbeat_interval_ms(20).election_timeout_ms(150, 300);
    config.repair.scrub_interval_ms = scrub_interval_ms;
    let engine = FileStorageEngine::open(config.node.data_dir.join("log")).unwrap();
    let (meta, disk) = (Meta(engine.meta_store(), Arc::clone(disk)), Arc::clone(disk));
    builder(config).storage_parts(engine.log_store(), Arc::new(meta)).open_state_machine(move |_| machine(&disk))
}

fn machine(disk: &Arc<Disk>) -> Result<KvStateMachine> {
    let store = MemKvStore::new();
    *disk.state.lock().unwrap() = store.clone();
    KvStateMachine::new(HookedStore::new(store, Arc::clone(disk)))
}

async fn three(root: &Path, scrub_interval_ms: u64) -> (Vec<Node>, [Arc<Disk>; 3]) {
    three_on(&LocalRouter::new(), root, scrub_interval_ms).await
}

async fn three_on(router: &LocalRouter, root: &Path, scrub_interval_ms: u64) -> (Vec<Node>, [Arc<Disk>; 3]) {
    let (disks, mut nodes) = (<[Arc<Disk>; 3]>::default(), Vec::new());
    for (id, disk) in (1..).zip(&disks) {
        let config = founder_in_process(id, root.join(id.to_string()));
        nodes.push(on_disk(config, scrub_interval_ms, disk).in_process(router).start().await.unwrap());
    }
    for node in &nodes {
        eventually(|| node.put("key", "value")).await;
    }
    (nodes, disks)
}

fn damage_of(node: &Node) -> String {
    node.report().scrub.and_then(|scrub| scrub.damage).unwrap_or_default()
}

async fn two_more_scrubs(node: &Node) {
    for _ in 0..2 {
        let before = node.report().scrub;
        until("a scrub finishes", || node.report().scrub != before).await;
    }
}

fn assert_untouched(node: &Node) {
    let report = node.report();
    assert!(report.repairs.is_empty() && !report.status.has_failed() && damage_of(node).is_empty(), "{report:?}");
    assert!(!node.config().node.data_dir.join("REPAIR").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn one_failed_read_at_startup_or_in_a_scrub_is_not_damage() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::<Disk>::default());
    let start = || ready(on_disk(NodeConfig::new(1, dir.path()), 10, &disk));
    let node = start().await;
    node.put("key", "value").await.unwrap();
    for failures in [&disk.hard_state, &disk.scans] {
        failures.set(1);
        until("the read fails", || failures.left() == 0).await;
        two_more_scrubs(&node).await;
        assert_untouched(&node);
    }
    node.shutdown().await.unwrap();
    drop(node);

    let is_first = AtomicBool::new(true);
    let open = move |dir: &Path| match is_first.swap(false, SeqCst) {
        true => Err(Error::corrupt("sector 7")),
        false => KvStateMachine::new(FileKvStore::open(dir)?),
    };
    let node = ready(builder(NodeConfig::new(1, dir.path()).automatic_repair(true)).open_state_machine(open)).await;
    assert_untouched(&node);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_to_open_does_not_confirm_one_that_the_recovery_sees_once() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::<Disk>::default());
    let node = || on_disk(NodeConfig::new(1, dir.path()), 0, &disk);
    shut_down([ready(node()).await]).await;

    disk.hard_state.set(1);
    let (failing, is_first) = (Arc::clone(&disk), AtomicBool::new(true));
    let open = move |_: &Path| {
        failing.hard_state.set(is_first.swap(false, SeqCst).into());
        machine(&failing)
    };
    assert_untouched(&ready(node().open_state_machine(open)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_failed_read_of_the_log_stops_no_node_and_purges_nothing() {
    let (dir, fault) = (tempfile::tempdir().unwrap(), Arc::<Failures>::default());
    let start = || {
        let engine = FileStorageEngine::open(dir.path().join("log")).unwrap();
        let node = builder(NodeConfig::new(1, dir.path()));
        let node = node.storage_engine(Arc::new(FaultyEngine { engine, fault: Arc::clone(&fault) }));
        ready(node.state_machine(Arc::new(KvStateMachine::new(MemKvStore::new()).unwrap())))
    };
    let node = start().await;
    node.put("key", "value").await.unwrap();
    node.shutdown().await.unwrap();
    drop(node);
    // The state is applied from the log again.
    fault.set(1);
    let node = start().await;
    assert_eq!((node.get("key").await.unwrap().value.unwrap(), fault.left()), ("value".into(), 0));
    assert_untouched(&node);
    assert_eq!(node.status().purged, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_hard_state_is_saved_again_from_memory() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::<Disk>::default());
    let node = ready(on_disk(NodeConfig::new(1, dir.path()), 10, &disk)).await;
    disk.is_writable.store(true, SeqCst);
    disk.hard_state.set(LASTING);
    until("the repair is recorded", || !node.report().repairs.is_empty()).await;
    assert!(disk.hard_state.left() == 0 && !node.status().has_failed());
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_damaged_voters_only_one_stops_and_the_other_recovers_when_the_fault_passes() {
    let root = tempfile::tempdir().unwrap();
    let (nodes, disks) = three(root.path(), 10).await;
    disks[1..].iter().for_each(|disk| disk.hard_state.set(LASTING));
    until("one node stops", || nodes.iter().any(Node::needs_repair)).await;
    let (stopped, running) = if nodes[1].needs_repair() { (1, 2) } else { (2, 1) };
    until("the other says why it stays", || damage_of(&nodes[running]).contains("no healthy majority")).await;
    two_more_scrubs(&nodes[running]).await;
    eventually(|| nodes[0].put("key", "another value")).await;
    let marker = std::fs::read_to_string(nodes[stopped].config().node.data_dir.join("REPAIR")).unwrap();
    assert_eq!(marker.lines().nth(1), Some("unwritable"), "a start can drop it");

    disks[running].hard_state.set(0);
    until("the damage is no longer reported", || damage_of(&nodes[running]).is_empty()).await;
    assert!(!nodes[running].needs_repair());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_the_quorum_needs_keeps_serving_and_leaves_the_rebuild_to_its_next_start() {
    let root = tempfile::tempdir().unwrap();
    let (mut nodes, disks) = three(root.path(), 10).await;
    nodes.pop().unwrap().shutdown().await.unwrap();
    disks[0].scrubs.set(LASTING);
    until("the remedy is named", || damage_of(&nodes[0]).contains("restart the node")).await;
    assert!(root.path().join("1/REPAIR").exists());
    eventually(|| nodes[0].get("key")).await;
    disks[0].scrubs.set(0);
    until("the damage is no longer reported", || damage_of(&nodes[0]).is_empty()).await;
    assert_untouched(&nodes[0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_correct_replica_neither_stops_for_a_repair_nor_copies_the_others() {
    let (root, router) = (tempfile::tempdir().unwrap(), LocalRouter::new());
    let (mut nodes, disks) = three_on(&router, root.path(), 10).await;
    let start = |id: u64| {
        let config = founder_in_process(id, root.path().join(id.to_string()));
        on_disk(config, 10, &disks[id as usize - 1]).in_process(&router).start()
    };
    // Node 1 is correct, node 2 diverges, and node 3 copies node 2.
    nodes.pop().unwrap().shutdown().await.unwrap();
    eventually(|| nodes[1].get("key")).await;
    alter(&disks[1].state.lock().unwrap(), "!");
    let correct = nodes.remove(0);
    correct.shutdown().await.unwrap();
    drop(correct);
    std::fs::write(root.path().join("3/REPAIR"), "d-engine repair 1\ndiverged\n1000\n\na test\n").unwrap();
    nodes.push(start(3).await.unwrap());
    let correct = start(1).await.unwrap();
    for node in nodes.iter().chain([&correct]) {
        eventually(|| node.get("key")).await;
    }
    assert_eq!(eventually(|| correct.verify()).await.verdict, NoMajority);
    until("the node has the verdict", || correct.report().check.is_some_and(|it| it.verdict == NoMajority)).await;

    disks[0].scrubs.set(LASTING);
    until("the node says why it stays", || damage_of(&correct).contains("correct state")).await;
    assert!(!correct.needs_repair() && !root.path().join("1/REPAIR").exists());
    correct.shutdown().await.unwrap();
    drop(correct);
    disks[0].scrubs.set(0);

    let check = eventually(|| nodes[0].verify()).await;
    assert_eq!((check.verdict, check.unchecked), (NoMajority, vec![1]));
    for stage in ["log 1000", "lost"] {
        std::fs::write(root.path().join("1/REPAIR"), format!("d-engine repair 1\n{stage}\n1000\n\na test\n")).unwrap();
        let refusal = start(1).await.unwrap_err();
        assert!(
            matches!(&refusal, StartupError::RepairPending { why, .. } if why.contains("correct state")),
            "{refusal}"
        );
        assert!(!root.path().join("1/damaged").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_its_volume_awaits_a_new_and_slow_check_before_it_replaces_its_directory() {
    let (root, router, disks) = (tempfile::tempdir().unwrap(), LocalRouter::new(), <[Arc<Disk>; 3]>::default());
    let start = |id: u64, dir: &str| {
        let mut config = founder_in_process(id, root.path().join(dir));
        config.repair.scrub_bytes_per_s = 50_000;
        on_disk(config, 0, &disks[id as usize - 1]).in_process(&router).start()
    };
    let nodes = [start(1, "1").await.unwrap(), start(2, "2").await.unwrap(), start(3, "3").await.unwrap()];
    for node in &nodes {
        eventually(|| node.put("key", "value")).await;
    }
    assert_eq!(eventually(|| nodes[0].verify()).await.verdict, Equal);
    let directory_of_3 = || nodes[0].status().members.iter().find(|it| it.node == 3).map(|it| it.incarnation);
    let former = directory_of_3();
    nodes[2].shutdown().await.unwrap();

    // Hashing this takes longer than the silence that a rejoin requires.
    eventually(|| nodes[1].put("large", vec![0; 150_000])).await;
    alter(&disks[1].state.lock().unwrap(), "!");

    let empty = start(3, "empty").await.unwrap();
    until("the node says why it waits", || empty.status().failure.is_some_and(|why| why.contains("correct state")))
        .await;
    assert_eq!(directory_of_3(), former);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_node_stops_and_rebuilds_the_state_in_which_a_scrub_finds_damage() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::<Disk>::default());
    let node = ready(on_disk(NodeConfig::new(1, dir.path()), 10, &disk)).await;
    node.put("key", "value").await.unwrap();
    disk.scrubs.set(LASTING);
    until("the node stops", || node.needs_repair()).await;
    drop((node.shutdown().await, node));
    let node = ready(on_disk(NodeConfig::new(1, dir.path()), 0, &disk)).await;
    assert_eq!(node.get("key").await.unwrap().value.unwrap(), "value");
    assert_eq!(node.report().repairs.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_node_keeps_serving_if_it_cannot_replace_the_programs_own_state_machine() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::<Disk>::default());
    let mut config = NodeConfig::new(1, dir.path()).automatic_repair(true);
    config.repair.scrub_interval_ms = 10;
    let node = ready(builder(config).state_machine(Arc::new(machine(&disk).unwrap()))).await;
    disk.scrubs.set(LASTING);
    until("the remedy is named", || damage_of(&node).contains("snapshot save")).await;
    assert!(!dir.path().join("REPAIR").exists() && node.get("key").await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_at_its_limit_of_repairs_is_not_marked_and_starts_despite_a_marker() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::<Disk>::default());
    let mut config = NodeConfig::new(1, dir.path());
    config.repair.max_per_hour = 1;
    let node = ready(on_disk(config.clone(), 10, &disk)).await;
    node.put("key", "value").await.unwrap();
    let earlier_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - 10;
    std::fs::create_dir_all(dir.path().join(format!("damaged/{earlier_s}"))).unwrap();
    disk.scrubs.set(LASTING);
    until("the limit is named", || damage_of(&node).contains("max_per_hour")).await;
    assert!(!dir.path().join("REPAIR").exists() && !damage_of(&node).contains("restart"));
    node.shutdown().await.unwrap();
    drop(node);

    std::fs::write(dir.path().join("REPAIR"), "d-engine repair 1\nstate\n1000\n\na test\n").unwrap();
    let node = ready(on_disk(config, 10, &disk)).await;
    assert_eq!(node.get("key").await.unwrap().value.unwrap(), "value");
    assert!(node.report().repairs.is_empty() && !dir.path().join("REPAIR").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_keeps_a_state_that_opens_if_the_disk_has_no_room_to_rebuild_it() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::<Disk>::default());
    let start = || ready(on_disk(NodeConfig::new(1, dir.path()), 0, &disk));
    let node = start().await;
    node.put("key", "value").await.unwrap();
    node.shutdown().await.unwrap();
    drop(node);
    // A sparse file stands for a snapshot that is larger than the free space.
    let snapshot = dir.path().join("snapshots/00000000000000000001-1");
    std::fs::create_dir_all(&snapshot).unwrap();
    std::fs::File::create(snapshot.join("snapshot.bin")).unwrap().set_len(15 << 40).unwrap();
    std::fs::write(dir.path().join("REPAIR"), "d-engine repair 1\nstate\n1000\n\na test\n").unwrap();
    disk.scrubs.set(LASTING);
    let node = start().await;
    assert_eq!(node.get("key").await.unwrap().value.unwrap(), "value");
    assert!(!dir.path().join("damaged").exists() && !dir.path().join("REPAIR").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_node_without_an_intact_snapshot_is_not_marked_for_a_rebuild() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::<Disk>::default());
    let node = ready(on_disk(NodeConfig::new(1, dir.path()), 10, &disk)).await;
    node.put("key", "value").await.unwrap();
    let at = node.snapshot().await.unwrap();
    // No scrub may see only the damaged state.
    disk.is_cached.store(true, SeqCst);
    disk.scans.set(LASTING);
    std::fs::write(dir.path().join(format!("snapshots/{:020}-{}/snapshot.bin", at.index, at.term)), "garbage").unwrap();
    until("the snapshot is reported", || !damage_of(&node).is_empty()).await;
    disk.is_cached.store(false, SeqCst);
    until("the remedy is named", || damage_of(&node).contains("snapshot save")).await;
    two_more_scrubs(&node).await;
    assert!(!dir.path().join("REPAIR").exists() && node.get("key").await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_snapshot_marks_a_lone_node_only_if_a_start_can_rebuild_its_state() {
    for (is_snapshot_intact, is_machine_given) in [(true, false), (false, false), (true, true)] {
        let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::<Disk>::default());
        let config = NodeConfig::new(1, dir.path()).automatic_repair(true);
        let node = match is_machine_given {
            true => ready(builder(config).state_machine(Arc::new(machine(&disk).unwrap()))).await,
            false => ready(on_disk(config, 300, &disk)).await,
        };
        node.put("key", "value").await.unwrap();
        let at = node.snapshot().await.unwrap();
        disk.is_cached.store(true, SeqCst);
        disk.scans.set(LASTING);
        if is_snapshot_intact {
            node.put("key", "another value").await.unwrap();
            node.snapshot().await.unwrap_err();
        } else {
            // The scrub finds this, and then fails to take a snapshot.
            let snapshot = dir.path().join(format!("snapshots/{:020}-{}/snapshot.bin", at.index, at.term));
            std::fs::write(snapshot, "garbage").unwrap();
        }
        until("the node says why it stays", || damage_of(&node).contains("only voter")).await;
        let is_marked = dir.path().join("REPAIR").exists();
        assert_eq!(is_marked, is_snapshot_intact && !is_machine_given, "{is_snapshot_intact}, {is_machine_given}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_one_check_cannot_read_is_checked_again() {
    let root = tempfile::tempdir().unwrap();
    let (nodes, disks) = three(root.path(), 0).await;
    disks[2].scans.set(1);
    let first = eventually(|| nodes[0].verify()).await;
    assert_eq!(first.unchecked, [3]);
    let is_checked = || nodes[2].report().check.is_some_and(|it| it.index > first.index && it.unchecked.is_empty());
    until("the node has requested another check", is_checked).await;
    assert_untouched(&nodes[2]);
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scrub_that_cannot_read_a_store_says_so_until_it_can() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::<Disk>::default();
    let node = ready(on_disk(NodeConfig::new(1, dir.path()), 10, &disk)).await;
    for (is_offline, expected) in [(true, "node 1 was not checked completely"), (false, "no damage was found")] {
        disk.is_offline.store(is_offline, SeqCst);
        two_more_scrubs(&node).await;
        let mut notes = ClusterView::of(&[NodeAnswer::new("", Ok(node.report()))]).notes();
        notes.retain(|note| note.topic == "scrub");
        assert!(matches!(&notes[..], [note] if note.text.starts_with(expected)), "{notes:?}");
        assert_untouched(&node);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_that_passes_between_two_checks_is_not_reported_as_a_clean_scrub() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::<Disk>::default();
    let node = ready(on_disk(NodeConfig::new(1, dir.path()), 0, &disk)).await;
    node.put("key", "value").await.unwrap();
    disk.scans.set(LASTING);
    node.verify().await.unwrap();
    until("the damage is reported", || !damage_of(&node).is_empty()).await;
    disk.scans.set(0);
    until("the damage has passed", || damage_of(&node).is_empty()).await;
    assert_eq!(node.report().scrub, None);
}
