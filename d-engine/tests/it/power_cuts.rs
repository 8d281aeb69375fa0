//! After a power cut of all nodes, two of three elect a leader: a torn write must not put a log in doubt.
//!
//! Each trial runs three drivers in virtual time, on real file logs on simulated disks. The seed determines the load and the
//! cut. The log's background thread can still affect which files are recycled.

#![allow(clippy::print_stdout, reason = "tests")]

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use d_engine_core::{LogId, LogStore, MetaStore, StorageEngine};
use d_engine_file::vfs::Vfs;
use d_engine_file::vfs::sim::SimDisk;
use d_engine_file::{FileStorageEngine, FileStorageOptions};
use d_engine_raft::{Boot, Command, Config, Driver, Event, Input, NodeId, Restored, Role, Write};
use fastrand::Rng;

const TICK: Duration = Duration::from_millis(5);
/// Entries that are kept behind the applied index, so that the survivors need no snapshot.
const RETAINED: u64 = 60;

#[tokio::test]
async fn two_survivors_of_a_power_cut_elect_a_leader_at_least_198_times_in_200() {
    let (mut stuck, mut torn, mut recycled) = (Vec::new(), 0, 0);
    for seed in 0..200 {
        let mut rng = Rng::with_seed(seed);
        let mut cluster = Cluster::default();
        for id in 1..=3 {
            cluster.replicas.insert(id, Replica::start(id, SimDisk::new(), None, &mut rng).await);
        }
        let writes = rng.u64(10..500);
        while cluster.committed.index < writes {
            assert!(cluster.now < Duration::from_secs(60), "seed {seed}: no progress before the cut");
            cluster.tick(&mut rng).await;
        }

        let (gone, committed) = (rng.u64(1..=3), cluster.committed);
        let mut survivors = Cluster::default();
        for (id, old) in cluster.replicas.iter().filter(|(id, _)| **id != gone) {
            let new = Replica::start(*id, old.disk.after_power_cut(rng.u64(..)), Some(old), &mut rng).await;
            torn += u32::from(new.engine.log_store().last_index() < old.engine.log_store().last_index());
            recycled += u32::from(old.is_on_a_recycled_segment());
            survivors.replicas.insert(*id, new);
        }
        while survivors.leader().is_none() && survivors.now < Duration::from_secs(10) {
            survivors.tick(&mut rng).await;
        }
        match survivors.leader() {
            Some(leader) => {
                let found = survivors.replicas[&leader].engine.log_store().entry(committed.index).await.unwrap();
                assert_eq!(found.map(|entry| entry.id()), Some(committed), "seed {seed}");
            }
            None => stuck.push(seed),
        }
    }
    println!(
        "{} of 200 elected a leader; of 400 logs, {torn} lost a write and {recycled} were recycled",
        200 - stuck.len()
    );
    assert!(stuck.len() <= 2, "no leader with seeds {stuck:?}");
    assert!(torn > 100 && recycled > 40, "the cuts are too gentle: {torn} torn, {recycled} recycled");
}

#[derive(Default)]
struct Cluster {
    replicas: BTreeMap<NodeId, Replica>,
    now: Duration,
    committed: LogId,
}

impl Cluster {
    fn leader(&self) -> Option<NodeId> {
        self.replicas.iter().find(|(_, replica)| replica.driver.leadership().1 == Role::Leader).map(|(id, _)| *id)
    }

    /// Completes the fsyncs in progress, proposes some commands, delivers all messages, and starts the next writes.
    async fn tick(&mut self, rng: &mut Rng) {
        self.now += TICK;
        let mut events: VecDeque<(NodeId, Event)> = VecDeque::new();
        for (id, replica) in &mut self.replicas {
            if let Some(seq) = replica.syncing.take_if(|_| rng.u8(..4) > 0) {
                replica.engine.log_store().flush().await.unwrap();
                replica.purge().await;
                events.push_back((*id, Input::Persisted { seq }.into()));
            }
            events.push_back((*id, Input::Timeout.into()));
        }
        if let Some(leader) = self.leader() {
            for _ in 0..rng.u8(1..8) {
                let mut command = vec![b'v'; [16, 200, 3_000][rng.usize(..3)]];
                if rng.bool() {
                    rng.fill(&mut command);
                }
                events.push_back((leader, Input::Propose { id: 0, command: command.into() }.into()));
            }
        }
        while let Some((id, event)) = events.pop_front() {
            let Some(replica) = self.replicas.get_mut(&id) else { continue };
            replica.driver.handle(self.now, event);
            while let Some(command) = replica.driver.poll() {
                let log = replica.engine.log_store();
                match command {
                    Command::Write(write) => replica.queued.push(write),
                    Command::Send { to, message } => {
                        events.push_back((to, Input::Message { from: id, message }.into()))
                    }
                    Command::ReadLog { ticket, first, last, .. } => {
                        let entries = log.get_entries(first..=last).await.map_err(|error| error.to_string());
                        events.push_back((id, Event::LogRead { ticket, entries }));
                    }
                    Command::Apply { last, .. } => {
                        replica.applied = log.entry(last).await.unwrap().unwrap().id();
                        self.committed = self.committed.max(replica.applied);
                        events.push_back((id, Input::Applied { index: last }.into()));
                    }
                    _ => {}
                }
            }
        }
        for replica in self.replicas.values_mut().filter(|replica| replica.syncing.is_none()) {
            replica.write().await;
        }
    }
}

struct Replica {
    disk: SimDisk,
    engine: FileStorageEngine,
    driver: Driver,
    queued: Vec<Write>,
    /// The last write that is in the log but not synced.
    syncing: Option<u64>,
    applied: LogId,
}

impl Replica {
    /// The state and the snapshot of `before` are taken to be durable.
    async fn start(id: NodeId, disk: SimDisk, before: Option<&Self>, rng: &mut Rng) -> Self {
        let mut options = FileStorageOptions::default();
        (options.segment_bytes_min, options.segment_bytes_max) = (64 << 10, 64 << 10);
        let engine = FileStorageEngine::open_on(Arc::new(disk.clone()), "log", &options).unwrap();
        let (log, applied) = (engine.log_store(), before.map(|before| before.applied).unwrap_or_default());
        let restored = Restored {
            hard_state: engine.meta_store().load_hard_state().unwrap(),
            log: log.summary().await.unwrap(),
            snapshot: before.map(|before| (applied, before.driver.status(Duration::ZERO).membership)),
            last_applied: applied,
        };
        let mut config = Config::new(id, format!("n{id}"));
        config.founders = (1..=3).map(|node| (node, format!("n{node}"))).collect();
        let boot = Boot { seed: rng.u64(..), incarnation: rng.u128(..), cluster: rng.u128(1..) };
        let mut driver = Driver::new(config, restored, boot, Duration::ZERO).unwrap();
        if log.is_in_doubt() {
            driver.handle(Duration::ZERO, Input::LogInDoubt);
        }
        Self { disk, engine, driver, queued: Vec::new(), syncing: None, applied }
    }

    /// Writes everything that is queued as one group, like the node's disk thread.
    async fn write(&mut self) {
        let (log, mut entries) = (self.engine.log_store(), Vec::new());
        for write in self.queued.drain(..) {
            if write.hard_state.is_some() || write.replace_from.is_some() {
                log.persist_entries(std::mem::take(&mut entries)).await.unwrap();
            }
            if let Some(state) = write.hard_state {
                log.flush().await.unwrap();
                self.engine.meta_store().save_hard_state(&state).unwrap();
            }
            match write.replace_from {
                Some(from) => log.replace_from(from, write.entries).await.unwrap(),
                None => entries.extend(write.entries),
            }
            self.syncing = Some(write.seq);
        }
        log.persist_entries(entries).await.unwrap();
    }

    /// Frees old segments for reuse.
    async fn purge(&self) {
        let (log, up_to) = (self.engine.log_store(), self.applied.index.saturating_sub(RETAINED));
        if up_to > log.purged().index + RETAINED {
            log.purge(log.entry(up_to).await.unwrap().unwrap().id()).await.unwrap();
        }
    }

    /// Byte 104 of a segment says whether it was zero-filled.
    fn is_on_a_recycled_segment(&self) -> bool {
        let last = self.disk.paths().into_iter().rfind(|path| path.extension().is_some_and(|it| it == "wal")).unwrap();
        let mut byte = [0];
        self.disk.open(&last).unwrap().read_exact_at(&mut byte, 104).unwrap();
        byte == [0]
    }
}
