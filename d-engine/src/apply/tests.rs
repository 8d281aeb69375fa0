//! Tests that a busy state machine still gets its ticks.

use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use async_trait::async_trait;
use d_engine_core::command::{KeySpan, KvDelete};
use d_engine_core::{Entry, EntryKind, KvCommand, StorageEngine as _};
use d_engine_mem::MemStorageEngine;
use tokio::sync::watch;

use super::*;
use crate::NodeConfig;
use crate::apply::snapshots::{Label, Parts};
use crate::apply::worker::ApplyWorker;
use crate::event_loop::{Bounds, Event, Kind};
use crate::snapshots::store::SnapshotStore;
use crate::util::clock::Clock;
use crate::util::test_hooks::{HookedMachine, MachineHooks};
use crate::view::Leadership;

/// A clock that advances only while the state machine works.
#[derive(Default)]
struct WorkClock(AtomicU64);

impl Clock for WorkClock {
    fn now(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed))
    }
}

/// Takes 600 ms for each chunk, and counts the calls to `due`.
struct Slow {
    clock: Arc<WorkClock>,
    looks: AtomicUsize,
}

#[async_trait]
impl MachineHooks for Slow {
    async fn before_apply(&self, _: &[Entry]) {
        self.clock.0.fetch_add(600, Ordering::Relaxed);
    }

    fn asked(&self) {
        self.looks.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn a_machine_that_is_never_idle_is_asked_what_is_due_after_each_round() {
    const ROUNDS: u64 = 6;
    let tokio = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let clock = Arc::new(WorkClock::default());
    let machine = Arc::new(HookedMachine::new(Slow { clock: Arc::clone(&clock), looks: AtomicUsize::new(0) }));
    let (queue, events) = (Arc::new(ApplyQueue::new()), EventLoop::new(Bounds { calls: 10, bytes: 100, messages: 10 }));
    for index in 1..=ROUNDS {
        let command = KvCommand::Put { key: "k".into(), value: "v".into() }.encode();
        let entries = vec![Entry::new(index, 1, EntryKind::Command, command)];
        assert!(queue.push(ApplyJob::Apply { first: index, last: index, entries }).is_ok());
    }
    queue.close();
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(SnapshotStore::temporary(dir.path().join("snapshots"), 1));
    let parts = Parts {
        work: Arc::default(),
        node: 1,
        machine: machine.clone(),
        runtime: tokio.handle().clone(),
        queue: Arc::clone(&queue),
        events: std::sync::Weak::new(),
        files: Arc::new(crate::apply::state_files::StateFiles::new(None, store)),
    };
    let snapshots = Snapshots::new(parts, &NodeConfig::for_dir(dir.path()), Label::default());
    let (_leader, leadership) = watch::channel(Leadership { term: 1, leader: Some(1) });
    let log = MemStorageEngine::new().log_store();
    let handler = Applier::new(log, &Default::default(), Arc::default(), snapshots, Ticks::new(1, clock, leadership));
    ApplyWorker::new(queue).serve(handler, &events);
    assert!(machine.looks.load(Ordering::Relaxed) >= ROUNDS as usize);
}

/// Takes 600 ms for each tick.
struct SlowTick(Arc<WorkClock>);

#[async_trait]
impl MachineHooks for SlowTick {
    async fn before_apply(&self, _: &[Entry]) {}

    fn asked(&self) {
        self.0.0.fetch_add(600, Ordering::Relaxed);
    }
}

#[test]
fn a_long_tick_is_followed_by_a_whole_interval_without_one() {
    let clock = Arc::new(WorkClock::default());
    let machine: Arc<dyn d_engine_core::StateMachine> = Arc::new(HookedMachine::new(SlowTick(Arc::clone(&clock))));
    let events = EventLoop::new(Bounds { calls: 10, bytes: 100, messages: 10 });
    let (_leader, leadership) = watch::channel(Leadership { term: 1, leader: Some(1) });
    let mut ticks = Ticks::new(1, clock, leadership);
    ticks.applied(1);
    assert!(ticks.maybe_tick(Some(&*machine), &events));
    assert_eq!(ticks.wait(), Duration::from_millis(100));
}

#[tokio::test]
async fn writes_wait_while_the_log_has_no_room_for_an_expiry() {
    let machine = d_engine_kv::KvStateMachine::new(d_engine_mem::MemKvStore::new()).unwrap();
    let grant = KvCommand::LeaseGrant { id: 1, ttl_ms: 100 };
    machine.apply(vec![Entry::new(1, 1, EntryKind::Command, grant.encode())]).await.unwrap();
    let clock = Arc::new(WorkClock::default());
    let events = EventLoop::new(Bounds { calls: 10, bytes: 100, messages: 10 });
    let (leader, leadership) = watch::channel(Leadership { term: 1, leader: Some(1) });
    let mut ticks = Ticks::new(1, clock.clone(), leadership);
    ticks.applied(1);
    // Returns the number of proposals, and whether a write is admitted.
    let mut tick = |is_full: bool| {
        assert!(ticks.maybe_tick(Some(&machine), &events));
        clock.0.fetch_add(100, Ordering::Relaxed);
        let mut proposals = Vec::new();
        events.take_proposals(&mut proposals, 0);
        let count = proposals.len();
        for proposal in proposals.into_iter().filter(|_| is_full) {
            let Event::Propose { reply, .. } = proposal else { panic!("not a proposal") };
            reply.send(Err(Refusal::Rejected(d_engine_raft::Rejection::Busy)));
        }
        assert!(events.admit(Kind::Other, 0).is_ok());
        (count, events.admit(Kind::Write, 0).is_ok())
    };
    let seen = [true, true, true, false, false].map(&mut tick);
    assert_eq!(seen, [(0, true), (1, true), (1, false), (1, false), (0, true)]);

    assert!((0..20).any(|_| tick(true) == (1, false)));
    leader.send_replace(Leadership { term: 2, leader: Some(2) });
    assert_eq!(tick(true), (0, true), "a follower forwards writes");
}

#[tokio::test]
async fn background_work_gets_extra_ticks_only_while_no_entries_are_applied() {
    let store = d_engine_mem::MemKvStore::new();
    // Each tick sweeps one key.
    let machine = d_engine_kv::KvStateMachine::new(store).unwrap();
    let machine = machine.with_direct_deletions_max(0).with_tick_budget(Duration::ZERO);
    let puts = (1..=3).map(|key| KvCommand::Put { key: vec![key].into(), value: "v".into() });
    let delete = KvCommand::DeleteRange(KvDelete::new(KeySpan::ALL, false));
    for (index, command) in (1..).zip(puts.chain([delete])) {
        machine.apply(vec![Entry::new(index, 1, EntryKind::Command, command.encode())]).await.unwrap();
    }
    let clock = Arc::new(WorkClock::default());
    let events = EventLoop::new(Bounds { calls: 10, bytes: 100, messages: 10 });
    let (_leader, leadership) = watch::channel(Leadership { term: 1, leader: None });
    let mut ticks = Ticks::new(1, clock.clone(), leadership);
    assert!(ticks.maybe_tick(Some(&machine), &events));

    let mut waits = Vec::new();
    for is_busy in [true, true, false, false] {
        clock.0.fetch_add(ticks.wait().as_millis() as u64, Ordering::Relaxed);
        if is_busy {
            ticks.applied(1);
        }
        assert!(!ticks.maybe_tick(Some(&machine), &events));
        waits.push(ticks.wait().as_millis());
    }
    assert_eq!(waits, [30, 30, 2, 8]);
}
