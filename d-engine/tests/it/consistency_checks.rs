//! Consistency checks: a replica that differs is found and stops, and healthy replicas never do.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use d_engine::cluster::CheckVerdict::{AnswersDiffer, Diverged, Equal, Incomplete, NoMajority};
use d_engine::cluster::{CheckReport, CheckVerdict, Operation};
use d_engine::file::FileStorageEngine;
use d_engine::mem::MemKvStore;
use d_engine::state_machine::{Bytes, InMemory, InMemoryState, Result, StateDigest};
use d_engine::storage::{Error, KvStore as _};
use d_engine::testing::Cluster;
use d_engine::{Client, ClientOptions, KvStateMachine, Node, NodeConfig, StateMachine};
use tokio::time::timeout;

use crate::support::hooked::{HookedStore, StoreHooks};
use crate::support::{
    OverTcp, WITHIN, alter, builder, eventually, in_memory, make_leader, purge_beyond, ready, show_log, shut_down,
    stable_leader, until,
};

/// Three nodes with their logs in files, and the state machines that `machine` makes for each id.
async fn cluster_of<M: StateMachine>(machine: impl Fn(u64) -> M + Send + Sync + 'static) -> Cluster {
    configured_cluster_of(stable_leader, machine).await
}

async fn configured_cluster_of<M: StateMachine>(
    configure: fn(NodeConfig) -> NodeConfig,
    machine: impl Fn(u64) -> M + Send + Sync + 'static,
) -> Cluster {
    show_log();
    let id = |directory: &Path| {
        let name = directory.file_name().unwrap().to_str().unwrap();
        name.trim_start_matches(|letter: char| !letter.is_ascii_digit()).parse().unwrap()
    };
    let cluster = Cluster::builder(3).configure(configure).stores(move |node, directory| {
        let log = FileStorageEngine::open(directory.join("log"))?;
        Ok(node.storage_engine(Arc::new(log)).state_machine(Arc::new(machine(id(directory)))))
    });
    cluster.start().await.unwrap()
}

/// A key-value cluster with one key, and the stores behind its state machines.
async fn key_value_cluster() -> (Cluster, BTreeMap<u64, MemKvStore>) {
    let stores: BTreeMap<_, _> = (1..=3).map(|id| (id, MemKvStore::new())).collect();
    let shared = stores.clone();
    let cluster = cluster_of(move |id| KvStateMachine::new(shared[&id].clone()).unwrap()).await;
    let node = cluster.any();
    eventually(|| node.put("key", "value")).await;
    cluster.wait_until_caught_up().await.unwrap();
    (cluster, stores)
}

async fn verify(node: &Node) -> (CheckVerdict, Vec<u64>, Vec<u64>) {
    let CheckReport { verdict, differing, unchecked, .. } = eventually(|| node.verify()).await;
    (verdict, differing, unchecked)
}

async fn failure_of(node: &Node) -> String {
    timeout(WITHIN, node.failed()).await.expect("the node stops").to_string()
}

fn assert_all_run(cluster: &Cluster) {
    assert!(cluster.nodes().iter().all(|node| !node.status().has_failed()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_in_the_minority_stops_serving_and_is_marked_for_repair() {
    let (cluster, stores) = key_value_cluster().await;
    let (leader, other) = (cluster.node(1).unwrap(), cluster.node(2).unwrap());
    make_leader(&other, 1).await;
    assert_eq!(verify(&other).await, (Equal, vec![], vec![]));
    alter(&stores[&1], "!");
    assert_eq!(verify(&other).await, (Diverged, vec![1], vec![]));
    assert!(failure_of(&leader).await.contains("differs from the majority"));
    assert!(std::fs::read_to_string(cluster.directory(1).join("REPAIR")).unwrap().contains("diverged"));
    let refuses = async {
        while leader.digest().await.is_ok() {
            tokio::task::yield_now().await;
        }
    };
    timeout(WITHIN, refuses).await.expect("local reads end too");
    assert!(leader.digest().await.unwrap_err().to_string().contains("differs from the majority"));
    assert_eq!(verify(&other).await, (Incomplete, vec![], vec![1]));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_no_replica_stops() {
    let (cluster, stores) = key_value_cluster().await;
    alter(&stores[&1], "1");
    alter(&stores[&2], "2");
    // The second verdict shows that the nodes have survived the first.
    for _ in 0..2 {
        assert_eq!(verify(&cluster.any()).await, (NoMajority, vec![1, 2, 3], vec![]));
    }
    assert_all_run(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_misses_a_dispute_catches_up_from_the_log_and_settles_it() {
    let (cluster, stores) = key_value_cluster().await;
    let (leader, correct) = (cluster.node(1).unwrap(), cluster.node(2).unwrap());
    make_leader(&leader, 1).await;
    cluster.kill(3).await.unwrap();
    alter(&stores[&1], "!");
    assert_eq!(verify(&leader).await, (NoMajority, vec![1, 2], vec![3]));
    let missed = leader.status().last;
    let purge = timeout(Duration::from_secs(5), purge_beyond(&leader, missed)).await;
    assert!(purge.is_err(), "the leader has purged entries that node 3 needs");

    let returned = cluster.restart(3).await.unwrap();
    eventually(|| returned.get("key")).await;
    // An automatic check may have found the leader already.
    assert_ne!(verify(&correct).await.0, NoMajority);
    assert!(failure_of(&leader).await.contains("differs from the majority"));
    purge_beyond(&correct, missed).await;
}

/// Makes node 3 install a snapshot of node 1, which `meanwhile` may alter first.
async fn cluster_with_a_copy(meanwhile: impl FnOnce(&MemKvStore)) -> (Cluster, BTreeMap<u64, MemKvStore>) {
    let (cluster, stores) = key_value_cluster().await;
    let leader = cluster.node(1).unwrap();
    make_leader(&leader, 1).await;
    cluster.kill(3).await.unwrap();
    meanwhile(&stores[&1]);
    purge_beyond(&leader, leader.status().last + 1).await;
    cluster.restart(3).await.unwrap();
    cluster.wait_until_caught_up().await.unwrap();
    (cluster, stores)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_leader_and_its_copy_do_not_outvote_the_correct_replica_even_after_a_restart() {
    let (cluster, _) = cluster_with_a_copy(|store| alter(store, "!")).await;
    let correct = cluster.node(2).unwrap();
    assert_eq!(verify(&correct).await, (NoMajority, vec![1, 2, 3], vec![]));
    cluster.kill(3).await.unwrap();
    let copy = cluster.restart(3).await.unwrap();
    eventually(|| copy.get("any")).await;
    assert_eq!(verify(&correct).await, (NoMajority, vec![1, 2, 3], vec![]));
    assert_all_run(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_confirmed_copy_has_a_vote_of_its_own() {
    let (cluster, stores) = cluster_with_a_copy(|_| ()).await;
    let (leader, copy) = (cluster.node(1).unwrap(), cluster.node(3).unwrap());
    assert_eq!(verify(&copy).await, (Equal, vec![], vec![]));
    assert_eq!(copy.report().digest.unwrap().copied_from, Some(leader.status().incarnation));
    alter(&stores[&2], "!");
    assert_eq!(verify(&leader).await, (Diverged, vec![2], vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_replay_of_an_old_verdict_does_not_stop_a_replica() {
    let (cluster, stores) = key_value_cluster().await;
    let other = cluster.node(2).unwrap();
    alter(&stores[&3], "!");
    assert_eq!(verify(&other).await, (Diverged, vec![3], vec![]));
    failure_of(&cluster.node(3).unwrap()).await;
    cluster.kill(3).await.unwrap();
    // Repaired by hand: the state is rebuilt from the log, which still contains the verdict.
    stores[&3].replace_all(&mut std::iter::empty()).unwrap();
    std::fs::remove_file(cluster.directory(3).join("REPAIR")).unwrap();
    cluster.restart(3).await.unwrap();
    cluster.wait_until_caught_up().await.unwrap();
    assert_eq!(verify(&other).await, (Equal, vec![], vec![]));
    assert_all_run(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn periodic_checks_raise_no_alarm_during_writes_snapshots_and_restarts() {
    show_log();
    let cluster = Cluster::builder(3).configure(|mut config| {
        (config.repair.check_interval_ms, config.snapshot.entries) = (10, 20);
        config
    });
    let cluster = cluster.start().await.unwrap();
    let node = cluster.node(1).unwrap();
    let mut checks = BTreeMap::new();
    for round in 0..4 {
        match round {
            1 => cluster.kill(3).await.unwrap(),
            2 => drop(cluster.restart(3).await.unwrap()),
            _ => {}
        }
        let mut number = 0;
        while number < 30 || checks.len() < 3 * (round + 1) {
            eventually(|| node.put(format!("key {}", number % 7), number.to_string())).await;
            checks.extend(node.report().check.map(|check| (check.index, check.verdict)));
            number += 1;
            assert!(number < 100_000, "the leader starts checks");
        }
    }
    let restarted = cluster.node(3).unwrap();
    eventually(|| restarted.get("key")).await;
    assert_eq!(verify(&node).await, (Equal, vec![], vec![]));
    assert!(!checks.values().any(|verdict| verdict.is_alarm()), "{checks:?}");
    assert_all_run(&cluster);
}

/// Adds `step` for each command, and responds with the sum. Only a command that is not `quiet` shows it.
struct Sum<const HAS_DIGEST: bool> {
    sum: u64,
    step: u64,
}

impl<const HAS_DIGEST: bool> InMemoryState for Sum<HAS_DIGEST> {
    const MACHINE_NAME: &'static str = "sum";

    fn apply(&mut self, command: &[u8]) -> Bytes {
        self.sum += self.step;
        if command == b"quiet" { Bytes::new() } else { self.query(b"") }
    }

    fn query(&self, _: &[u8]) -> Bytes {
        self.sum.to_string().into()
    }

    fn save(&self) -> Vec<u8> {
        self.sum.to_le_bytes().into()
    }

    fn restore(_: &[u8]) -> Result<Self> {
        Err(Error::unsupported("these tests install no snapshot"))
    }

    fn digest(&self) -> Option<StateDigest> {
        HAS_DIGEST.then(|| StateDigest::of(1, &self.save()))
    }
}

/// Node 3 adds another number than the others.
async fn cluster_of_sums<const HAS_DIGEST: bool>() -> Cluster {
    cluster_of(|id| InMemory::new(Sum::<HAS_DIGEST> { sum: 0, step: 1 + id / 3 })).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_custom_state_machine_with_a_digest_is_compared() {
    let cluster = cluster_of_sums::<true>().await;
    let node = cluster.node(1).unwrap();
    assert_eq!(verify(&node).await, (Equal, vec![], vec![]));
    eventually(|| node.propose("quiet")).await;
    assert_eq!(verify(&node).await, (Diverged, vec![3], vec![]));
    failure_of(&cluster.node(3).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_digest_different_responses_raise_an_alarm_and_stop_nobody() {
    let cluster = cluster_of_sums::<false>().await;
    let node = cluster.node(1).unwrap();
    eventually(|| node.propose("quiet")).await;
    assert_eq!(verify(&node).await, (Incomplete, vec![], vec![1, 2, 3]));
    eventually(|| node.propose("show")).await;
    assert_eq!(verify(&node).await, (AnswersDiffer, vec![1, 2, 3], vec![1, 2, 3]));
    assert_all_run(&cluster);
}

/// The ID of a store's node, and the ID of the node whose scans fail.
struct Rotting(u64, Arc<AtomicU64>);

impl StoreHooks for Rotting {
    fn before_scan(&self) -> Result<()> {
        match self.0 == self.1.load(Ordering::SeqCst) {
            true => Err(Error::corrupt("table 7: checksum mismatch")),
            false => Ok(()),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_cannot_be_read_is_reported_as_damage() {
    let unreadable = Arc::new(AtomicU64::new(0));
    let shared = Arc::clone(&unreadable);
    let cluster = cluster_of(move |id| {
        KvStateMachine::new(HookedStore::new(MemKvStore::new(), Rotting(id, shared.clone()))).unwrap()
    })
    .await;
    let node = cluster.node(1).unwrap();
    eventually(|| node.put("key", "value")).await;
    assert_eq!(verify(&node).await, (Equal, vec![], vec![]));
    unreadable.store(3, Ordering::SeqCst);
    assert_eq!(verify(&node).await, (Incomplete, vec![], vec![3]));
    assert!(failure_of(&cluster.node(3).unwrap()).await.contains("damaged data: table 7"));
    assert_eq!(std::fs::read_to_string(cluster.directory(3).join("REPAIR")).unwrap().lines().nth(1), Some("state"));
}

/// Blocks the scans of a check on one node for as long as the test holds the lock.
struct Hanging(Option<Arc<tokio::sync::Mutex<()>>>);

impl StoreHooks for Hanging {
    fn before_scan(&self) -> Result<()> {
        if let Some(volume) = self.0.as_ref().filter(|_| std::thread::current().name() == Some("kv-digest")) {
            drop(volume.blocking_lock());
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_reads_hang_is_unchecked_and_keeps_applying_and_one_that_is_only_slow_is_checked_later() {
    let volume = Arc::new(tokio::sync::Mutex::new(()));
    let shared = Arc::clone(&volume);
    let machine = move |id| {
        KvStateMachine::new(HookedStore::new(MemKvStore::new(), Hanging((id == 3).then(|| shared.clone())))).unwrap()
    };
    let cluster = configured_cluster_of(|config| config.election_timeout_ms(800, 1_000), machine).await;
    let (node, stalled) = (cluster.node(1).unwrap(), cluster.node(3).unwrap());
    eventually(|| node.put("key", "value")).await;

    let hang = volume.lock().await;
    for _ in 0..2 {
        assert_eq!(verify(&node).await, (Incomplete, vec![], vec![3]));
    }
    assert!(stalled.report().digest.unwrap().error.unwrap().contains("stalled"));
    eventually(|| stalled.get("key")).await;

    drop(hang);
    until("hashing ends", || stalled.report().digest.unwrap().error.unwrap().contains("waits longer")).await;

    let hang = volume.lock().await;
    let outlast_the_first_limit = async {
        tokio::time::sleep(Duration::from_secs(23)).await;
        drop(hang);
    };
    assert_eq!(tokio::join!(verify(&node), outlast_the_first_limit).0, (Equal, vec![], vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_check_delays_no_installation_and_its_late_error_is_not_damage() {
    /// The state of a read that hangs, and then fails.
    #[derive(Default)]
    struct BadSector {
        volume: tokio::sync::Mutex<()>,
        reads: AtomicU64,
    }
    struct Reading(Option<Arc<BadSector>>);
    impl StoreHooks for Reading {
        fn before_scan(&self) -> Result<()> {
            let is_check = std::thread::current().name() == Some("kv-digest");
            if let Some(sector) = self.0.as_ref().filter(|it| is_check && it.reads.fetch_add(1, Ordering::SeqCst) == 0)
            {
                drop(sector.volume.blocking_lock());
                return Err(Error::corrupt("table 7"));
            }
            Ok(())
        }
    }
    let sector = Arc::new(BadSector::default());
    let shared = Arc::clone(&sector);
    let machine = move |id| {
        KvStateMachine::new(HookedStore::new(MemKvStore::new(), Reading((id == 3).then(|| shared.clone())))).unwrap()
    };
    let cluster = configured_cluster_of(|config| config.election_timeout_ms(800, 1_000), machine).await;
    let node = cluster.node(1).unwrap();
    let hung = cluster.node(3).unwrap();
    make_leader(&node, 1).await;
    eventually(|| node.put("key", "old")).await;
    let hang = sector.volume.lock().await;
    eventually(|| node.operate(Operation::Check)).await;
    until("the read hangs", || sector.reads.load(Ordering::SeqCst) > 0).await;

    cluster.isolate(3);
    purge_beyond(&node, eventually(|| node.put("key", "new")).await.index).await;
    cluster.heal();
    assert_eq!(eventually(|| hung.get("key")).await.value.unwrap(), "new");

    drop(hang);
    until("hashing ends", || hung.report().digest.unwrap().error.is_some_and(|why| why.contains("cancelled"))).await;
    assert_all_run(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_check_delays_neither_writes_nor_the_shutdown() {
    let mut config = NodeConfig::for_dir("unused");
    config.repair.scrub_bytes_per_s = 1;
    let node = ready(in_memory(builder(config))).await;
    node.put("key", vec![0; 100_000]).await.unwrap();
    node.operate(Operation::Check).await.unwrap();
    let is_hashing = || node.report().digest.is_some_and(|digest| digest.is_running);
    until("the check starts", is_hashing).await;
    node.put("key", "another value").await.unwrap();
    assert!(is_hashing(), "it needs more than a day");
    timeout(WITHIN, node.shutdown()).await.unwrap().unwrap();
    assert!(!is_hashing());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_verifies_through_any_node_and_a_stopped_member_is_never_equal() {
    let cluster = OverTcp::new(3);
    let mut nodes = cluster.start().await;
    make_leader(&nodes[0], 1).await;
    let client = Client::with_options([cluster.address(2)], ClientOptions::default().timeout(WITHIN)).unwrap();
    client.put("key", "value").await.unwrap();
    let written = nodes[0].status().applied;
    let check = eventually(|| client.verify()).await;
    assert!(check.verdict == Equal && check.index > written, "{check:?}");
    shut_down(nodes.pop()).await;
    let check = eventually(|| client.verify()).await;
    assert_eq!((check.verdict, check.unchecked), (Incomplete, vec![3]));
    shut_down(nodes).await;
}
