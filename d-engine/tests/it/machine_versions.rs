//! Members that run different versions of a custom state machine never fork its state.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use d_engine::archive::{Archive, SaveOptions, save};
use d_engine::cluster::{CheckVerdict, FailureKind, Operation};
use d_engine::file::FileStorageEngine;
use d_engine::key_value::Reason;
use d_engine::recovery::{NodeStores, Restore, SalvageOptions, Survivor, restore};
use d_engine::state_machine::{
    ApplyResult, Bytes, CommandInfo, Entry, InMemory, InMemoryState, LogId, Result, SnapshotChecksum, SnapshotMetadata,
    StateDigest, async_trait,
};
use d_engine::testing::Cluster;
use d_engine::{ClientError, Error, Node, NodeConfig, StartupError, StateMachine};

use crate::support::{builder, eventually, make_leader, show_log, stable_leader, until};

/// The leader sends no more to a member whose disk has stalled.
const INFLIGHT_MAX: usize = 2;

/// Version 1 has the commands `old` and `nothing`, and version 2 adds `new`. The others are an author's mistakes: the effect of `changed` depends
/// on the version, and only version 2 can decode `undeclared`.
struct Sum<const VERSION: u32>(u32);

impl<const VERSION: u32> InMemoryState for Sum<VERSION> {
    const MACHINE_NAME: &'static str = "sum";
    const MACHINE_VERSION: u32 = VERSION;

    fn apply(&mut self, command: &[u8]) -> Bytes {
        Self::describe_command(command).unwrap();
        self.0 += match command {
            b"nothing" => 0,
            b"old" => 1,
            b"changed" => VERSION,
            // Version 1 gets here only if the node lets it.
            _ => 100 * (VERSION - 1),
        };
        Bytes::new()
    }
    fn query(&self, _question: &[u8]) -> Bytes {
        self.0.to_string().into()
    }
    fn save(&self) -> Vec<u8> {
        self.0.to_le_bytes().into()
    }
    fn restore(saved: &[u8]) -> Result<Self> {
        saved.try_into().map(|sum| Self(u32::from_le_bytes(sum))).map_err(Error::backend)
    }
    fn digest(&self) -> Option<StateDigest> {
        Some(StateDigest::of(1, &self.save()))
    }
    fn describe_command(command: &[u8]) -> Result<CommandInfo> {
        match command {
            b"new" => Ok(CommandInfo::new().needing_version(VERSION)),
            b"undeclared" if VERSION == 1 => Err(Error::corrupt("an unknown command")),
            _ => Ok(CommandInfo::new()),
        }
    }
}

fn machine(version: u32) -> Arc<dyn StateMachine> {
    match version {
        1 => Arc::new(InMemory::new(Sum::<1>(0))),
        _ => Arc::new(InMemory::new(Sum::<2>(0))),
    }
}

/// Three nodes, of which node 1 leads. A node without an entry in `versions` runs version 1.
struct Mixed {
    cluster: Cluster,
    versions: Arc<Mutex<BTreeMap<u64, u32>>>,
}

impl Mixed {
    async fn start(versions: [u32; 3]) -> Self {
        Self::of(versions, machine).await
    }

    async fn of(versions: [u32; 3], machine: fn(u32) -> Arc<dyn StateMachine>) -> Self {
        show_log();
        let versions = Arc::new(Mutex::new(BTreeMap::from_iter((1..).zip(versions))));
        let shared = Arc::clone(&versions);
        let configure = |config| {
            let mut config = stable_leader(config);
            config.snapshot.max_entries_behind = 0;
            config.raft.max_inflight_messages = INFLIGHT_MAX;
            config
        };
        let cluster = Cluster::builder(3).configure(configure).stores(move |node, directory| {
            let name = directory.file_name().unwrap().to_str().unwrap();
            let id = name.trim_start_matches(|letter: char| !letter.is_ascii_digit()).parse().unwrap();
            let version = shared.lock().unwrap().get(&id).copied().unwrap_or(1);
            let log = FileStorageEngine::open(directory.join("log"))?;
            Ok(node.storage_engine(Arc::new(log)).state_machine(machine(version)))
        });
        let mixed = Self { cluster: cluster.start().await.unwrap(), versions };
        mixed.lead(1).await;
        mixed
    }

    fn node(&self, id: u64) -> Node {
        self.cluster.node(id).unwrap()
    }

    async fn lead(&self, id: u64) {
        self.cluster.wait_until_caught_up().await.unwrap();
        make_leader(&self.node(id), id).await;
    }

    /// Starts a node again as `version`.
    async fn run(&self, id: u64, version: u32) -> Result<Node, String> {
        if self.cluster.node(id).is_ok() {
            self.cluster.kill(id).await.unwrap();
        }
        self.versions.lock().unwrap().insert(id, version);
        self.cluster.restart(id).await.map_err(|error| error.to_string())
    }

    async fn assert_sum(&self, sum: &str) {
        for node in self.cluster.nodes() {
            assert_eq!(eventually(|| node.read("")).await.response, sum, "node {}", node.id());
            assert_eq!(node.report().repairs, []);
        }
    }
}

async fn refusal(node: &Node) -> String {
    eventually(|| async {
        match node.propose("new").await {
            Err(ClientError::Rejected { why: Reason::Unsupported { why } }) => Ok(why),
            other => Err(other.expect_err("the command is refused")),
        }
    })
    .await
}

async fn assert_stops_for_upgrade(node: &Node) {
    until("the old node stops", || node.report().failure_kind == Some(FailureKind::NeedsUpgrade)).await;
    assert!(node.failed().await.to_string().contains("upgrade") && !node.needs_repair());
}

#[track_caller]
fn assert_too_old<T>(result: Result<T, impl ToString>) {
    let error = result.err().expect("version 1 is refused").to_string();
    assert!(error.contains("needs version 2") && error.contains("upgrade"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_command_waits_for_a_fresh_report_from_every_member() {
    let mixed = Mixed::start([2, 1, 1]).await;
    let leader = mixed.node(1);
    assert!(refusal(&leader).await.contains("node 2 runs version 1, and node 3 runs version 1"));
    assert!(refusal(&mixed.node(2)).await.contains("node 3 runs version 1"), "the leader checks a forwarded command");

    mixed.run(2, 2).await.unwrap();
    mixed.lead(3).await;
    assert!(refusal(&leader).await.contains("node 3 runs version 1"), "the old leader would accept it");
    mixed.lead(1).await;

    assert_eq!(mixed.run(3, 2).await.unwrap().report().machine_version, Some(2));
    assert_eq!(eventually(|| leader.verify()).await.differing, [0; 0]);
    mixed.cluster.kill(3).await.unwrap();
    assert!(refusal(&leader).await.contains("but node 3 has not reported its version"));
    mixed.run(3, 1).await.unwrap();
    assert!(refusal(&leader).await.contains("but node 3 runs version 1"));
    leader.propose("old").await.unwrap();
    mixed.assert_sum("1").await;

    mixed.run(3, 2).await.unwrap();
    mixed.node(2).propose("new").await.unwrap();
    mixed.assert_sum("101").await;
    mixed.lead(2).await;
    mixed.cluster.kill(1).await.unwrap();
    assert_too_old(mixed.run(1, 1).await);
    mixed.node(3).propose("new").await.unwrap();
    mixed.run(1, 2).await.unwrap();
    mixed.assert_sum("201").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_returns_with_an_old_version_stops_at_the_log_or_the_snapshot() {
    for is_purged in [false, true] {
        let mixed = Mixed::start([2, 2, 2]).await;
        let leader = mixed.node(1);
        leader.propose("old").await.unwrap();
        mixed.assert_sum("1").await;
        // Node 3 still reports its version, but receives no entries.
        mixed.cluster.stall_disk(3);
        for _ in 0..INFLIGHT_MAX {
            leader.propose("nothing").await.unwrap();
        }
        leader.propose("new").await.unwrap();
        mixed.cluster.kill(3).await.unwrap();
        mixed.cluster.heal();
        let missed = leader.propose("new").await.unwrap().at.index;
        while is_purged && leader.status().purged < missed {
            leader.propose("nothing").await.unwrap();
            leader.snapshot().await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let old = mixed.run(3, 1).await.unwrap();
        assert_stops_for_upgrade(&old).await;
        assert_eq!(old.failed().await.to_string().contains("snapshot"), is_purged);
        assert!(old.status().applied < missed - 1);
        drop(old);
        mixed.run(3, 2).await.unwrap();
        mixed.assert_sum("201").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_program_is_added_only_after_its_upgrade() {
    let mixed = Mixed::start([2, 2, 2]).await;
    mixed.node(1).propose("new").await.unwrap();
    let upgrade = async {
        until("node 4 runs", || mixed.cluster.node(4).is_ok()).await;
        let add = Operation::AddLearner { node: 4, address: "node4:1".into(), promote: false };
        assert_too_old(mixed.node(1).operate(add).await);
        assert_eq!(mixed.node(1).status().members.len(), 3);
        mixed.run(4, 2).await.unwrap();
    };
    tokio::join!(mixed.cluster.add(), upgrade).0.unwrap();
    mixed.assert_sum("100").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_stops_at_a_command_that_it_cannot_decode_and_resumes_after_the_upgrade() {
    let mixed = Mixed::start([2, 2, 1]).await;
    mixed.node(1).propose("undeclared").await.unwrap();
    assert_stops_for_upgrade(&mixed.node(3)).await;
    mixed.run(3, 2).await.unwrap();
    mixed.assert_sum("100").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_difference_between_versions_is_not_repaired_even_after_the_upgrade() {
    let mixed = Mixed::start([2, 1, 1]).await;
    let leader = mixed.node(1);
    leader.propose("changed").await.unwrap();
    for upgraded in [None, Some(2), Some(3)] {
        if let Some(id) = upgraded {
            mixed.cluster.snapshot(id).await.unwrap();
            mixed.run(id, 2).await.unwrap();
        }
        mixed.cluster.wait_until_caught_up().await.unwrap();
        let check = eventually(|| leader.verify()).await;
        assert_eq!((check.verdict, check.differing), (CheckVerdict::VersionsDiffer, vec![1, 2, 3]), "{upgraded:?}");
        assert_eq!(leader.read("").await.unwrap().response, "2");
    }
}

/// Proposes `new` until it has been applied.
struct Timed(Arc<dyn StateMachine>);

#[async_trait]
impl StateMachine for Timed {
    fn wrapped(&self) -> Option<&dyn StateMachine> {
        Some(&*self.0)
    }
    fn due(&self, _now: Duration) -> Vec<Bytes> {
        Vec::from_iter((self.machine_version() == 2 && self.last_applied().index == 0).then(|| "new".into()))
    }
    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>> {
        self.0.apply(chunk).await
    }
    fn last_applied(&self) -> LogId {
        self.0.last_applied()
    }
    async fn generate_snapshot_data(&self, dir: PathBuf, at: LogId) -> Result<SnapshotChecksum> {
        self.0.generate_snapshot_data(dir, at).await
    }
    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        self.0.apply_snapshot_from_file(metadata, path).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timed_command_waits_for_every_member_too() {
    let mixed = Mixed::of([2, 2, 1], |version| Arc::new(Timed(machine(version)))).await;
    // Several ticks.
    tokio::time::sleep(Duration::from_millis(400)).await;
    mixed.assert_sum("0").await;
    let node = mixed.run(3, 2).await.unwrap();
    eventually(|| async { (node.read("").await?.response != "0").then_some(()).ok_or(ClientError::Busy) }).await;
    assert_eq!(node.report().needed_machine_version, Some(2));
}

fn stores(dir: &Path, version: u32) -> Result<NodeStores> {
    Ok(NodeStores::new(Arc::new(FileStorageEngine::open(dir.join("log"))?), machine(version)))
}

async fn start_alone(dir: &Path, version: u32) -> Result<Node, StartupError> {
    let log = Arc::new(FileStorageEngine::open(dir.join("log")).unwrap());
    builder(NodeConfig::for_dir(dir)).storage_engine(log).state_machine(machine(version)).start().await
}

#[tokio::test(flavor = "multi_thread")]
async fn archives_and_recovered_directories_need_the_version_too() {
    let root = tempfile::tempdir().unwrap();
    let [dir, restored, archive] = ["node", "restored", "archive"].map(|name| root.path().join(name));
    let node = start_alone(&dir, 2).await.unwrap();
    node.propose("new").await.unwrap();
    node.shutdown().await.unwrap();
    drop(node);

    assert_too_old(Survivor::open(&dir, |dir| stores(dir, 1)).await);
    assert_too_old(Survivor::salvage(&dir, SalvageOptions::default(), |dir| stores(dir, 1)).await);
    Survivor::open(&dir, |dir| stores(dir, 2)).await.unwrap().force_new_cluster().await.unwrap();
    assert_too_old(start_alone(&dir, 1).await);

    let snapshot = Survivor::open(&dir, |dir| stores(dir, 2)).await.unwrap().into_snapshot().await.unwrap();
    save(snapshot, &archive, SaveOptions::default(), |_, _| {}).await.unwrap();
    let restore_as = |version| {
        let request = Restore::new(1, [(1, "127.0.0.1:9081")]);
        restore(Archive::open(&archive).unwrap(), &restored, request, move |dir: &Path| stores(dir, version))
    };
    assert_too_old(restore_as(1).await);
    restore_as(2).await.unwrap();
    assert_too_old(start_alone(&restored, 1).await);
    let node = start_alone(&restored, 2).await.unwrap();
    assert_eq!(node.read("").await.unwrap().response, "100");
    node.shutdown().await.unwrap();
}
