//! Applies committed entries to the state machine in order, and responds to the callers that wait for them.
//!
//! Consensus decides what to apply or install, [`ApplyWorker`](worker::ApplyWorker) chooses the thread, and [`snapshots`] decides
//! when to take a snapshot. An error from the state machine fails the node, unless it reports a lack of space: then the same
//! entries are retried until space is available.

pub(crate) mod access_floor;
pub(crate) mod checks;
mod chunk;
pub(crate) mod initial_state;
mod job;
pub(crate) mod mark;
pub(crate) mod pace;
pub(crate) mod recent;
mod reclaim;
pub(crate) mod replay_guard;
pub(crate) mod snapshots;
pub(crate) mod ticks;
mod trimmer;
mod versions;
mod waiters;
pub(crate) mod worker;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use d_engine_api::FailureKind;
use d_engine_core::{Error, LogId, LogStore, Severity};
use d_engine_raft::Input;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::config::StorageSection;
use crate::damage::{Damage, FailedApply};
use crate::disk::shortage::retry_while_short;
use crate::event_loop::{EventLoop, Refusal};
use crate::machine::Machine;
use crate::util::queue::Sleep;
use crate::view::View;
use crate::view::promotions::Promotions;
use crate::view::versions::Versions;
use access_floor::AccessFloor;
use checks::Checks;
use chunk::Unfinished;
use initial_state::InitialState;
pub(crate) use job::{ApplyJob, ApplyQueue};
use job::{are_few, is_over, merge_commits};
use pace::Pace;
use recent::RecentResults;
use reclaim::Reclaim;
use replay_guard::{ReplayGuard, State};
use snapshots::Snapshots;
use ticks::Ticks;
use waiters::{Decided, PendingReads, PendingWrites, not_leader};

/// How long a follower collects entries before applying them. One chunk is cheaper than single entries, and needs one wake-up.
const GATHER: Duration = Duration::from_millis(2);
/// The same for a database of its own, whose transaction writes each changed page whole, however many commands have changed it.
const GATHER_FOR_DATABASE: Duration = Duration::from_millis(50);

/// How long and how deeply the apply thread sleeps.
pub(crate) struct Pause {
    pub(crate) at_most: Duration,
    pub(crate) sleep: Sleep,
}

/// Passes committed entries to the state machine.
pub(crate) struct Applier {
    machine: Arc<Machine>,
    log: Arc<dyn LogStore>,
    runtime: Handle,
    read_chunk_bytes: usize,
    /// The end of the log when the node started. Up to there, the replica checks that its data fits in memory.
    replay_until: u64,
    replay_guard: Option<ReplayGuard>,
    initial_state: Option<InitialState>,
    applied: Arc<AtomicU64>,
    writes: PendingWrites,
    reads: PendingReads,
    /// The callers that wait for the chunk being applied.
    decided: Vec<Decided>,
    /// The first entry of each term in the chunk that is being applied.
    terms: Vec<LogId>,
    /// The latest results that no caller on this node was waiting for.
    pub(crate) recent: Arc<Mutex<RecentResults>>,
    snapshots: Snapshots,
    reclaim: Reclaim,
    /// Shows whether disks are short of space.
    view: Option<Arc<View>>,
    checks: Option<Checks>,
    /// Records the learners that are meant to vote.
    promotions: Arc<Promotions>,
    versions: Arc<Versions>,
    is_installing: Arc<AtomicBool>,
    /// Records access changes before they are applied.
    access_floor: Arc<AccessFloor>,
    clock: Ticks,
    /// Whether threads other than the apply thread may apply entries.
    may_apply_elsewhere: bool,
    /// A state machine that may wait for a disk gains from that, because each call costs it a transaction.
    merges_commits: bool,
    gather: Duration,
    pace: Pace,
    unfinished: Option<Unfinished>,
    jobs: Vec<ApplyJob>,
    failed: Option<String>,
    /// The node shut down while waiting for space. The state machine is intact, so it is flushed and stopped as usual.
    gave_up: bool,
}

/// What an [`Applier`] takes from a node that has recovered.
#[cfg_attr(test, derive(Default))]
pub(crate) struct ApplierParts {
    /// Holds the state machine's last applied index. The applier keeps it up to date.
    pub(crate) applied: Arc<AtomicU64>,
    pub(crate) view: Option<Arc<View>>,
    pub(crate) checks: Option<Checks>,
    pub(crate) access_floor: Arc<AccessFloor>,
    pub(crate) replay_guard: Option<ReplayGuard>,
    pub(crate) initial_state: Option<InitialState>,
}

impl Applier {
    pub(crate) fn new(
        log: Arc<dyn LogStore>,
        storage: &StorageSection,
        parts: ApplierParts,
        snapshots: Snapshots,
        clock: Ticks,
    ) -> Self {
        let ApplierParts { applied, view, checks, access_floor, replay_guard, initial_state } = parts;
        let (machine, runtime) = (Arc::clone(&snapshots.machine), snapshots.runtime.clone());
        // Never block the only thread of a single-threaded runtime, however briefly.
        let has_others = runtime.runtime_flavor() != RuntimeFlavor::CurrentThread;
        Self {
            may_apply_elsewhere: has_others && machine.never_waits(),
            merges_commits: machine.may_wait_for_disk(),
            gather: if machine.has_own_database() { GATHER_FOR_DATABASE } else { GATHER },
            machine,
            log,
            runtime,
            read_chunk_bytes: storage.read_chunk_bytes,
            replay_until: view.as_ref().map_or(0, |view| view.status().last.index),
            replay_guard,
            initial_state,
            applied,
            writes: PendingWrites::default(),
            reads: PendingReads::default(),
            decided: Vec::new(),
            terms: Vec::new(),
            recent: Arc::default(),
            reclaim: Reclaim::new(&snapshots, storage.cache_bytes),
            snapshots,
            checks,
            promotions: view.as_ref().map(|view| Arc::clone(&view.promotions)).unwrap_or_default(),
            versions: Arc::clone(&clock.versions),
            is_installing: view.as_ref().map(|view| Arc::clone(&view.is_installing)).unwrap_or_default(),
            view,
            access_floor,
            clock,
            pace: Pace::new(),
            unfinished: None,
            jobs: Vec::new(),
            failed: None,
            gave_up: false,
        }
    }

    /// How the apply thread should wait for the next job.
    pub(crate) fn pause(&self) -> Pause {
        let works = self.failed.is_none();
        let tick = self.clock.wait();
        let due = self.snapshots.due_in().filter(|_| works);
        // After a failure, sleep lightly so that every caller gets its error immediately.
        let sleep = if works && self.clock.leads() { Sleep::Deep } else { Sleep::Light };
        Pause { at_most: due.map_or(tick, |due| due.min(tick)), sleep }
    }

    /// How long the next entries may wait for more. `None` if a caller waits for them.
    pub(crate) fn gather_for(&self) -> Option<Duration> {
        let is_unattended =
            self.failed.is_none() && !self.clock.leads() && self.reads.is_empty() && self.writes.is_empty();
        is_unattended.then_some(self.gather)
    }

    /// Runs all queued jobs and any timed work that is due. This can block for a long time.
    pub(crate) fn perform_all(&mut self, queue: &ApplyQueue, events: &EventLoop) {
        let mut jobs = self.finish(events);
        queue.take_more(&mut jobs);
        if self.merges_commits {
            merge_commits(&mut jobs, self.pace.merged_entries_max());
        }
        for job in jobs.drain(..) {
            let is_work = job.is_work();
            self.perform(job, true, events);
            if is_work {
                // Tick between jobs too. Otherwise a state machine that is always busy would never get a tick.
                self.tick(events);
            }
        }
        self.jobs = jobs;
        match &self.failed {
            None => self.snapshots.maybe_begin(&*self.log),
            Some(why) => self.snapshots.refuse_waiting(why),
        }
        self.tick(events);
    }

    /// Runs the queued jobs if they are few and quick. Returns false if work remains for the apply thread.
    pub(crate) fn perform_few(&mut self, queue: &ApplyQueue, events: &EventLoop) -> bool {
        if self.failed.is_some() || self.unfinished.is_some() || !self.may_apply_elsewhere {
            return false;
        }
        if self.snapshots.is_short_of_memory() {
            return false;
        }
        let mut jobs = std::mem::take(&mut self.jobs);
        let leads = self.clock.leads();
        let are_taken = queue.take_if(&mut jobs, |jobs| are_few(jobs, leads, &self.pace));
        let mut left = jobs.drain(..);
        while self.unfinished.is_none()
            && let Some(job) = left.next()
        {
            self.perform(job, false, events);
        }
        if let Some(unfinished) = &mut self.unfinished {
            unfinished.rest = left.collect();
            return false;
        }
        drop(left);
        self.jobs = jobs;
        are_taken && !self.snapshots.is_due()
    }

    /// Flushes and stops the state machine once there is nothing more to apply.
    pub(crate) fn end(mut self) {
        // Closes the view of a check before the machine stops.
        self.checks = None;
        self.snapshots.finish();
        self.reclaim.finish();
        self.writes.stop();
        if let Some(guard) = self.replay_guard.as_ref().filter(|_| self.failed.is_none()) {
            let snapshots = &self.snapshots.store;
            let state = State { machine: &self.machine, log: &*self.log, snapshots, runtime: &self.runtime };
            guard.end(&state, self.snapshots.last_command().index);
        }
        // A custom state machine may write by path, and so into a directory that has taken the place of the node's.
        let Snapshots { store, files, .. } = &self.snapshots;
        let flush = || if store.check_place().is_ok() { files.flush_if_it_fits(&self.machine) } else { Ok(()) };
        if (self.failed.is_none() || self.gave_up)
            && let Err(error) = flush().and_then(|()| self.machine.stop())
        {
            tracing::warn!(%error, "the state machine did not stop cleanly; its state will be restored from the log at the next start");
        }
    }

    fn tick(&mut self, events: &EventLoop) {
        if self.clock.maybe_tick(self.failed.is_none().then_some(&*self.machine), events) {
            self.reclaim.tick(&mut self.snapshots, self.view.as_ref().map(|view| &view.space));
            self.access_floor.retry();
        }
    }

    fn perform(&mut self, job: ApplyJob, may_wait: bool, events: &EventLoop) {
        match job {
            ApplyJob::Expect { at, reply } => match &self.failed {
                None => self.writes.insert(at, reply),
                Some(why) => reply.send(Err(Refusal::Unknown(why.clone()))),
            },
            ApplyJob::ReadAt { index, reply } => {
                self.reads.insert(index, reply);
                self.release_reads();
            }
            ApplyJob::Relayed { first, responses } => self.writes.answer_relayed(first, &responses),
            ApplyJob::Apply { .. } if self.failed.is_some() => {}
            ApplyJob::Apply { first, last, entries } if may_wait => {
                let result = self.apply_range(first, last, entries, events);
                self.report(first, last, result, events);
            }
            ApplyJob::Apply { first, last, entries } => {
                let result = self.apply_at_once(first, last, entries);
                if self.unfinished.is_none() {
                    self.report(first, last, result, events);
                }
            }
            ApplyJob::Install { last_included } if self.failed.is_none() => self.install(last_included, events),
            ApplyJob::Install { .. } => {}
            ApplyJob::Discard { last_included } => {
                let has_state = self.applied.load(Ordering::Relaxed) >= last_included.index;
                self.snapshots.store.discard(last_included, has_state);
            }
            ApplyJob::Snapshot { freshness, reply } => self.snapshots.request(freshness, reply),
            ApplyJob::Built(built) => self.snapshots.built(built, self.failed.is_some()),
            ApplyJob::Fail { why } => self.fail(why),
        }
    }

    /// Reports the outcome of applying the entries `first..=last`.
    fn report(&mut self, first: u64, last: u64, result: Result<(), Error>, events: &EventLoop) {
        match result {
            // The callers already have their replies. The consensus core only tracks the index.
            Ok(()) => events.report(Input::Applied { index: last }),
            Err(error) if error.severity() == Severity::Retryable => {
                self.gave_up = true;
                self.fail(format!("the node shut down while waiting to apply entries {first} to {last}: {error}"));
            }
            Err(error) => {
                let failed = FailedApply::new(first..=last, &error);
                let mut why = failed.to_string();
                if matches!(error, Error::Unsupported { .. }) {
                    why += ". The node has skipped nothing, and resumes after an upgrade";
                }
                tracing::error!(%why, "this node has failed and is no longer participating in the cluster");
                // Report the failure before replying, so that a caller that retries sees the cause.
                match error {
                    Error::Corrupt { indexes: Some(indexes), .. } => {
                        events.report_damage(Damage::Log { through: *indexes.end() }, why.clone());
                    }
                    Error::Corrupt { .. } if !recurs(events, &failed) => {
                        events.report_damage(Damage::State, why.clone());
                    }
                    Error::Unsupported { .. } => events.report_failure(FailureKind::NeedsUpgrade, why.clone()),
                    _ => events.report_storage_error(&error, why.clone()),
                }
                self.fail(why);
            }
        }
    }

    /// Replaces the state with a received snapshot. If the state machine rejects the file, the old state remains.
    fn install(&mut self, last_included: LogId, events: &EventLoop) {
        self.checks.iter_mut().for_each(Checks::interrupt);
        let needed = self.snapshots.store.marked().and_then(|(record, _)| record.metadata.needed_version);
        if let Err(error) = self.require_version(needed.unwrap_or(1), last_included, events) {
            return self.report(last_included.index, last_included.index, Err(error), events);
        }
        self.reclaim.interrupt();
        let files = Arc::clone(&self.snapshots.files);
        let _no_flush = match files.wait_to_install(self.machine.size()) {
            Ok(guard) => guard,
            Err(why) => {
                tracing::error!(why, "cannot install a received snapshot; keeping the previous state");
                self.snapshots.store.discard(last_included, false);
                return events.report(Input::SnapshotInstalled { last_included, ok: false });
            }
        };
        if let Some(Err(error)) = self.initial_state.as_ref().map(|it| it.keep_copy(&self.machine, &self.runtime)) {
            tracing::error!(%error, "cannot save this node's own data, so the leader's snapshot does not replace it");
            self.snapshots.store.discard(last_included, false);
            return events.report(Input::SnapshotInstalled { last_included, ok: false });
        }
        let queue = Arc::clone(&self.snapshots.queue);
        // After any other error, the state may already have been replaced, so only this file can complete the installation.
        let mut is_state_intact = true;
        let install = || match self.snapshots.install(last_included) {
            Err(error @ Error::NoSpace { .. }) if is_state_intact => Ok(Err(error)),
            Err(error) => {
                is_state_intact = false;
                Err(if let Error::Io { doing, source } = error { Error::refused(doing, source) } else { error })
            }
            Ok(confirmation) => Ok(Ok(confirmation)),
        };
        self.is_installing.store(true, Ordering::SeqCst);
        let confirmation = match retry_while_short("installing a snapshot", events, || is_over(&queue), install) {
            Ok(Ok(confirmation)) => Some(confirmation),
            // Waiting here would keep the node from voting, and from accepting a smaller snapshot. It refuses the next offers instead.
            Ok(Err(error)) => {
                tracing::warn!(%error, "a received snapshot does not fit; keeping the previous state");
                self.snapshots.store.discard(last_included, false);
                None
            }
            Err(error) if error.severity() == Severity::Retryable => {
                self.gave_up = true;
                // The installation resumes at the next start.
                return self.fail(format!("the node shut down while waiting to install a snapshot: {error}"));
            }
            Err(error @ (Error::Io { .. } | Error::Poisoned { .. } | Error::Backend(_))) => {
                let why = format!("cannot install the snapshot at {last_included}: {error}");
                tracing::error!(%why, "this node has failed and is no longer participating in the cluster");
                events.report_storage_error(&error, why.clone());
                return self.fail(why);
            }
            Err(error) => {
                tracing::error!(%error, "failed to install a received snapshot; keeping the previous state");
                self.snapshots.store.discard(last_included, false);
                None
            }
        };
        let ok = confirmation.is_some();
        // It stays set after a fatal error, which may have left the state half replaced.
        self.is_installing.store(false, Ordering::SeqCst);
        if ok {
            // The skipped entries may have cancelled them. The leader appends the current ones again.
            self.promotions.retain(|_| false);
            self.access_floor.follow(self.snapshots.cluster(), last_included, self.machine.access_control());
            self.applied.store(last_included.index, Ordering::Release);
            self.writes.pass(last_included.index);
            self.release_reads();
        }
        events.report(Input::SnapshotInstalled { last_included, ok });
        // Any earlier, the consensus core could reject the leader's next message, and be sent another snapshot.
        if let Some(confirmation) = confirmation {
            confirmation.send();
        }
    }

    fn fail(&mut self, why: String) {
        self.snapshots.files.note_failure();
        refuse(std::mem::take(&mut self.decided), &why);
        self.writes.fail(&why);
        self.reads.fail(&why);
        self.failed.get_or_insert(why);
        self.checks = None;
    }

    fn release_reads(&mut self) {
        match &self.failed {
            None => self.reads.release(self.applied.load(Ordering::Relaxed)),
            Some(why) => self.reads.fail(why),
        }
    }
}

/// Replies to the callers of a failed chunk. Unless its entry was replaced, a command's outcome is unknown.
fn refuse(decided: Vec<Decided>, why: &str) {
    for decided in decided {
        match decided {
            Decided::Replaced(reply) => not_leader(reply),
            Decided::Applied(_, reply) | Decided::Passed(reply) => {
                reply.send(Err(Refusal::Unknown(why.to_owned())));
            }
        }
    }
}

/// Whether the latest repair was for the same failure.
fn recurs(events: &EventLoop, failed: &FailedApply) -> bool {
    let earlier = events.journal().repairs().pop().and_then(|repair| repair.reason.parse().ok());
    earlier.is_some_and(|earlier| failed.repeats(&earlier))
}

#[cfg(test)]
#[cfg(feature = "mem")]
mod tests;
