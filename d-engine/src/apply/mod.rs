//! Gives committed entries to the state machine in order, and answers the callers that wait for them.
//!
//! What to apply and install, and when, consensus decides; on which thread, [`ApplyWorker`](worker::ApplyWorker). An error of the
//! machine ends this node's part. When the system is short of space, the same entries are applied again until it has some. When to
//! make a snapshot of the node's own state is decided in [`snapshots`].

pub(crate) mod checks;
pub(crate) mod machine;
pub(crate) mod mark;
pub(crate) mod pace;
pub(crate) mod recent;
mod shrinkage;
pub(crate) mod snapshots;
pub(crate) mod ticks;
mod waiters;
pub(crate) mod worker;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_core::{ApplyResult, Entry, EntryKind, Error, LogId, LogStore, Severity, StateMachine};
use d_engine_raft::Input;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::damage::Damage;
use crate::disk::shortage::retry_while_short;
use crate::event_loop::{Applied, EventLoop, Refusal, ReplySender};
use crate::util::poll_once::{Begun, begun, poll_once};
use crate::util::queue::{Queue, Sleep};
use crate::util::sync::lock;
use crate::util::{spans, trace};
use checks::Checks;
use mark::Mark;
use pace::Pace;
use recent::RecentResults;
use shrinkage::Shrinkage;
use snapshots::{Built, Snapshots};
use ticks::Ticks;
use waiters::{Decided, PendingReads, PendingWrites, not_leader};

/// Entries to apply and callers that wait for them. Bounded, because the consensus core bounds the entries, and the event loop the
/// calls in flight.
pub(crate) type ApplyQueue = Queue<ApplyJob>;

/// Entries that a follower gathers before it applies them, at most.
const GATHERED_MAX: usize = 256;
/// Jobs that a thread does which has other work, at most.
const FEW_JOBS: usize = 1024;

pub(crate) enum ApplyJob {
    /// The caller's command is the entry `at`.
    Expect { at: LogId, reply: ReplySender<Applied> },
    /// The caller may read once `index` is applied.
    ReadAt { index: u64, reply: ReplySender<()> },
    /// Apply entries `first..=last`; empty: read them from the log.
    Apply { first: u64, last: u64, entries: Vec<Entry> },
    /// Another node has applied consecutive entries from `first`, with these results.
    Relayed { first: LogId, responses: Vec<Bytes> },
    /// Install the received snapshot of this entry.
    Install { last_included: LogId },
    /// Remove the received snapshot of this entry.
    Discard { last_included: LogId },
    /// Make a snapshot now; the reply is its last entry.
    Snapshot { reply: ReplySender<LogId> },
    /// The build of a snapshot has ended.
    Built(Built),
    /// The node has failed: nothing will be applied.
    Fail { why: String },
}

impl ApplyJob {
    /// Whether it changes the state, which may take long; the other jobs take no time.
    fn is_work(&self) -> bool {
        matches!(self, Self::Apply { .. } | Self::Install { .. })
    }

    /// Whether it can wait until there is something else to do; no caller waits for what a follower applies.
    pub(crate) fn may_wait(&self, leads: bool) -> bool {
        match self {
            Self::Expect { .. } => true,
            Self::Apply { .. } => !leads && self.few_entries().is_some(),
            _ => false,
        }
    }

    /// How many entries there are to apply, if they are few.
    fn few_entries(&self) -> Option<usize> {
        match self {
            // None: they are read from the log, and are many.
            Self::Apply { entries, .. } => Some(entries.len()).filter(|count| (1..GATHERED_MAX).contains(count)),
            _ => None,
        }
    }

    /// Whether it only serves a caller that waits no more.
    pub(crate) fn is_abandoned(&self) -> bool {
        match self {
            Self::Expect { reply, .. } => reply.is_closed(),
            Self::ReadAt { reply, .. } => reply.is_closed(),
            Self::Snapshot { reply } => reply.is_closed(),
            Self::Apply { .. }
            | Self::Relayed { .. }
            | Self::Install { .. }
            | Self::Discard { .. }
            | Self::Built(_)
            | Self::Fail { .. } => false,
        }
    }
}

/// Whether these are a follower's few entries, which no caller waits for.
pub(crate) fn is_worth_gathering(jobs: &[ApplyJob]) -> bool {
    let few = jobs.iter().try_fold(0, |count, job| job.few_entries().map(|more| count + more));
    few.is_some_and(|count| (1..GATHERED_MAX).contains(&count))
}

/// How the apply thread is to wait.
pub(crate) struct Pause {
    pub(crate) at_most: Duration,
    pub(crate) sleep: Sleep,
}

/// Commands that a machine is applying.
type Commands = Begun<Result<Vec<ApplyResult>, Error>>;

/// How far a machine has come at its first poll.
enum Attempt {
    Done(Vec<ApplyResult>),
    /// It waits for something.
    Waits(Commands),
}

/// Entries `first..=last` on their way into the machine.
struct Chunk {
    first: u64,
    last: u64,
    term: Option<u64>,
}

/// A chunk for which the machine waits for something, and what was taken with it.
struct Unfinished {
    chunk: Chunk,
    commands: Commands,
    rest: Vec<ApplyJob>,
}

/// Gives entries to the state machine.
pub(crate) struct Applier {
    machine: Arc<dyn StateMachine>,
    log: Arc<dyn LogStore>,
    runtime: Handle,
    read_chunk_bytes: usize,
    applied: Arc<AtomicU64>,
    writes: PendingWrites,
    reads: PendingReads,
    /// Callers of the chunk that is being applied.
    decided: Vec<Decided>,
    /// The first entry of each term in the chunk that is being applied.
    terms: Vec<LogId>,
    recent: Arc<Mutex<RecentResults>>,
    snapshots: Snapshots,
    shrinkage: Shrinkage,
    checks: Option<Checks>,
    clock: Ticks,
    /// Threads that have other work may apply.
    may_apply_elsewhere: bool,
    pace: Pace,
    unfinished: Option<Unfinished>,
    jobs: Vec<ApplyJob>,
    failed: Option<String>,
    /// The node has ended while the machine waited for space: the machine is sound, and is stopped as usual.
    gave_up: bool,
}

impl Applier {
    /// `applied` is the index the machine has applied already; it is kept true from here on.
    pub(crate) fn new(
        machine: Arc<dyn StateMachine>,
        log: Arc<dyn LogStore>,
        runtime: Handle,
        read_chunk_bytes: usize,
        applied: Arc<AtomicU64>,
        snapshots: Snapshots,
        clock: Ticks,
    ) -> Self {
        // The one thread of an application is not made to wait, however little.
        let has_others = runtime.runtime_flavor() != RuntimeFlavor::CurrentThread;
        Self {
            may_apply_elsewhere: has_others && machine.never_waits(),
            machine,
            log,
            runtime,
            read_chunk_bytes,
            applied,
            writes: PendingWrites::new(),
            reads: PendingReads::new(),
            decided: Vec::new(),
            terms: Vec::new(),
            recent: Arc::default(),
            shrinkage: Shrinkage::new(snapshots.store().newest().map_or(0, |record| record.metadata.size)),
            snapshots,
            checks: None,
            clock,
            pace: Pace::new(),
            unfinished: None,
            jobs: Vec::new(),
            failed: None,
            gave_up: false,
        }
    }

    /// Makes this replica participate in consistency checks.
    pub(crate) fn with_checks(mut self, checks: Checks) -> Self {
        self.checks = Some(checks);
        self
    }

    /// The latest results that no caller on this node was waiting for.
    pub(crate) fn recent_results(&self) -> Arc<Mutex<RecentResults>> {
        Arc::clone(&self.recent)
    }

    /// How the apply thread is to wait for what comes next.
    pub(crate) fn pause(&self) -> Pause {
        let works = self.failed.is_none();
        let tick = self.clock.wait();
        let due = self.snapshots.due_in().filter(|_| works);
        // After a failure every caller gets its reply at once.
        let sleep = if works && self.clock.leads() { Sleep::Deep } else { Sleep::Light };
        Pause { at_most: due.map_or(tick, |due| due.min(tick)), sleep }
    }

    /// Whether the next entries may wait a little for more, because no caller waits for them.
    pub(crate) fn may_gather(&self) -> bool {
        self.failed.is_none() && !self.clock.leads() && self.reads.is_empty() && self.writes.is_empty()
    }

    /// Does all jobs, and what is due by time; may take long.
    pub(crate) fn perform_all(&mut self, queue: &ApplyQueue, events: &EventLoop) {
        let mut jobs = self.finish(events);
        queue.take_more(&mut jobs);
        for job in jobs.drain(..) {
            let is_work = job.is_work();
            self.perform(job, true, events);
            if is_work {
                // Not only when the queue is empty: a busy machine would never learn the time.
                self.tick(events);
            }
        }
        self.jobs = jobs;
        if self.failed.is_none() {
            self.snapshots.maybe_begin(events);
        }
        self.tick(events);
    }

    /// Does the jobs if they are few; false: there is something left for the apply thread.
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

    /// Finishes the chunk for which the machine waits; gives the jobs that were taken with it.
    fn finish(&mut self, events: &EventLoop) -> Vec<ApplyJob> {
        let Some(Unfinished { chunk, commands, rest }) = self.unfinished.take() else {
            return std::mem::take(&mut self.jobs);
        };
        let (first, last) = (chunk.first, chunk.last);
        let applied = self.runtime.block_on(commands);
        let result = self.settle(&chunk, applied, events);
        self.report(first, last, result, events);
        rest
    }

    /// There is nothing more to apply: flushes and stops the machine.
    pub(crate) fn end(mut self) {
        // Closes the view of a check before the machine stops.
        self.checks = None;
        self.snapshots.finish();
        self.shrinkage.finish();
        self.writes.stop();
        if (self.failed.is_none() || self.gave_up)
            && let Err(error) = self.machine.flush().and_then(|()| self.machine.stop())
        {
            tracing::warn!(%error, "the state machine did not stop cleanly; its state will be restored from the log at the next start");
        }
    }

    fn tick(&mut self, events: &EventLoop) {
        if self.clock.maybe_tick(self.failed.is_none().then_some(&*self.machine), events) {
            self.shrinkage.tick(&mut self.snapshots);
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
                self.snapshots.store().discard(last_included, has_state);
            }
            ApplyJob::Snapshot { reply } => match &self.failed {
                None => self.snapshots.request(reply, events),
                Some(why) => reply.send(Err(Refusal::Unknown(why.clone()))),
            },
            ApplyJob::Built(built) => self.snapshots.built(built, events),
            ApplyJob::Fail { why } => self.fail(why),
        }
    }

    /// Reports what became of entries `first..=last`.
    fn report(&mut self, first: u64, last: u64, result: Result<(), Error>, events: &EventLoop) {
        match result {
            // The callers have their replies; the consensus core only counts.
            Ok(()) => events.report(Input::Applied { index: last }),
            Err(error) if error.severity() == Severity::Retryable => {
                self.gave_up = true;
                self.fail(format!("the node shut down while waiting to apply entries {first} to {last}: {error}"));
            }
            Err(error) => {
                let why = format!("cannot apply entries {first} to {last}: {error}");
                tracing::error!(%why, "this node has failed and is no longer participating in the cluster");
                // Before the replies: a caller that has one and asks again gets the cause.
                match error {
                    Error::Corrupt { indexes: Some(indexes), .. } => {
                        events.report_damage(Damage::Log { through: *indexes.end() }, why.clone());
                    }
                    Error::Corrupt { .. } if !recurs(events, first, last, &error) => {
                        events.report_damage(Damage::State, why.clone());
                    }
                    _ => events.report(Input::StorageFailed { why: why.clone() }),
                }
                self.fail(why);
            }
        }
    }

    /// Replaces the state by a received snapshot's. A file that the machine finds bad leaves the old state.
    fn install(&mut self, last_included: LogId, events: &EventLoop) {
        self.checks.iter_mut().for_each(Checks::interrupt);
        let (queue, runtime) = (Arc::clone(&self.snapshots.queue), self.runtime.clone());
        let result = retry_while_short(
            "installing a snapshot",
            events,
            || is_over(&queue),
            || {
                // A shortage leaves the old state, so the installation can be retried.
                self.snapshots.install(last_included, &runtime).map_err(|error| match error {
                    Error::Io { doing, source } => Error::refused(doing, source),
                    other => other,
                })
            },
        );
        let ok = match result {
            Ok(()) => true,
            Err(error) if error.severity() == Severity::Retryable => {
                self.gave_up = true;
                // The next start goes on with it.
                return self.fail(format!("the node shut down while waiting to install a snapshot: {error}"));
            }
            Err(error @ (Error::Io { .. } | Error::Poisoned { .. } | Error::Backend(_))) => {
                let why = format!("cannot install the snapshot at {last_included}: {error}");
                tracing::error!(%why, "this node has failed and is no longer participating in the cluster");
                events.report(Input::StorageFailed { why: why.clone() });
                return self.fail(why);
            }
            Err(error) => {
                tracing::error!(%error, "failed to install a received snapshot; keeping the previous state");
                self.snapshots.store().discard(last_included, false);
                false
            }
        };
        if ok {
            self.applied.store(last_included.index, Ordering::Release);
            self.writes.pass(last_included.index);
            self.release_reads();
        }
        events.report(Input::SnapshotInstalled { last_included, ok });
    }

    fn fail(&mut self, why: String) {
        refuse(std::mem::take(&mut self.decided), &why);
        self.writes.fail(&why);
        self.reads.fail(&why);
        self.failed.get_or_insert(why);
        self.checks = None;
    }

    fn apply_range(&mut self, first: u64, last: u64, entries: Vec<Entry>, events: &EventLoop) -> Result<(), Error> {
        if !entries.is_empty() {
            return self.apply(first, last, entries, events);
        }
        let mut next = first;
        while next <= last {
            let read = || self.runtime.block_on(self.log.read_limited(next..=last, self.read_chunk_bytes));
            let entries = self.retry(events, read).map_err(in_log(next, last))?;
            let Some(end) = entries.last().map(|entry| entry.index) else {
                return Err(in_log(next, last)(Error::corrupt(format!("log: committed entry {next} is missing"))));
            };
            self.apply(next, end, entries, events)?;
            next = end + 1;
        }
        Ok(())
    }

    /// Applies `entries`, which are those of `first..=last`. Each mark starts a new chunk, so that a check sees the state at its index.
    fn apply(&mut self, mut first: u64, last: u64, mut entries: Vec<Entry>, events: &EventLoop) -> Result<(), Error> {
        let mut handled = 0;
        while let Some(place) = entries.iter().skip(handled).position(Mark::is_in) {
            let rest = entries.split_off(handled + place);
            if !entries.is_empty() {
                self.apply_chunk(first, rest[0].index - 1, entries, events)?;
                first = rest[0].index;
            }
            if let Some(checks) = &mut self.checks {
                checks.reached(&rest[0], &rest[1..], &*self.machine);
            }
            (entries, handled) = (rest, 1);
        }
        self.apply_chunk(first, last, entries, events)
    }

    fn apply_chunk(&mut self, first: u64, last: u64, entries: Vec<Entry>, events: &EventLoop) -> Result<(), Error> {
        self.snapshots.wait_for_memory();
        let (chunk, commands) = self.begin(first, last, entries)?;
        let applied = match self.attempt(commands) {
            Ok(Attempt::Done(results)) => Ok(results),
            Ok(Attempt::Waits(commands)) => self.runtime.block_on(commands),
            Err(error) => Err(error),
        };
        self.settle(&chunk, applied, events)
    }

    /// Takes the machine's first answer. If the system was short of space, it gets the same entries until it takes them; then the
    /// callers get their replies.
    fn settle(
        &mut self,
        chunk: &Chunk,
        applied: Result<Vec<ApplyResult>, Error>,
        events: &EventLoop,
    ) -> Result<(), Error> {
        let mut applied = Some(applied);
        let results = self.retry(events, || applied.take().unwrap_or_else(|| self.apply_again(chunk)))?;
        self.answer(chunk, results);
        Ok(())
    }

    /// The machine has had the entries; the log still has them.
    fn apply_again(&self, chunk: &Chunk) -> Result<Vec<ApplyResult>, Error> {
        let entries = self.runtime.block_on(self.log.get_entries(chunk.first..=chunk.last));
        let mut entries = entries.map_err(in_log(chunk.first, chunk.last))?;
        check_whole(chunk.first, chunk.last, &entries)?;
        entries.retain(|entry| entry.kind == EntryKind::Command);
        self.runtime.block_on(self.machine.apply(entries))
    }

    fn retry<T>(&self, events: &EventLoop, attempt: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        retry_while_short("applying", events, || is_over(&self.snapshots.queue), attempt)
    }

    /// [`apply`](Applier::apply) on a thread that must not wait. If the machine waits for something, the chunk is unfinished.
    fn apply_at_once(&mut self, first: u64, last: u64, entries: Vec<Entry>) -> Result<(), Error> {
        let (chunk, commands) = self.begin(first, last, entries)?;
        let commands = match self.attempt(commands) {
            Ok(Attempt::Done(results)) => {
                self.answer(&chunk, results);
                return Ok(());
            }
            Ok(Attempt::Waits(commands)) => commands,
            // The apply thread may wait for it.
            Err(error) if error.severity() == Severity::Retryable => begun(std::future::ready(Err(error))),
            Err(error) => return Err(error),
        };
        self.unfinished = Some(Unfinished { chunk, commands, rest: Vec::new() });
        Ok(())
    }

    /// Gives commands to the machine, and notes how quick it is.
    fn attempt(&mut self, commands: Vec<Entry>) -> Result<Attempt, Error> {
        if commands.is_empty() {
            return Ok(Attempt::Done(Vec::new()));
        }
        let (count, since) = (commands.len(), Instant::now());
        let machine = Arc::clone(&self.machine);
        let mut commands: Commands = begun(async move { machine.apply(commands).await });
        let work = &self.snapshots.work;
        let Poll::Ready(applied) = poll_once(&mut commands, &self.runtime) else {
            self.pace.waited();
            let work = Arc::clone(work);
            return Ok(Attempt::Waits(begun(async move {
                let results = commands.await?;
                work.applied(count, since.elapsed());
                Ok(results)
            })));
        };
        let results = applied?;
        let time = since.elapsed();
        work.applied(count, time);
        self.pace.took(count, time);
        Ok(Attempt::Done(results))
    }

    /// Checks the entries and gives the commands among them.
    fn begin(&mut self, first: u64, last: u64, mut entries: Vec<Entry>) -> Result<(Chunk, Vec<Entry>), Error> {
        check_whole(first, last, &entries)?;
        self.writes.decide(&entries, &mut self.decided);
        self.snapshots.see(&entries);
        self.terms.clear();
        self.terms.extend(entries.chunk_by(|a, b| a.term == b.term).map(|run| run[0].id()));
        let term = entries.last().map(|entry| entry.term);
        entries.retain(|entry| entry.kind == EntryKind::Command);
        Ok((Chunk { first, last, term }, entries))
    }

    /// The chunk is applied: answers the callers that wait for it.
    fn answer(&mut self, chunk: &Chunk, results: Vec<ApplyResult>) {
        // Before the replies, so that a caller reads its own write.
        self.applied.store(chunk.last, Ordering::Release);
        trace::reached("apply", self.snapshots.node, chunk.last);
        spans::applied(self.snapshots.node, chunk.term, chunk.last);
        self.snapshots.applied();
        if let Some(term) = chunk.term {
            self.clock.applied(term);
        }
        if let Some(checks) = &mut self.checks {
            checks.answered(&results);
        }
        let mut results = results.into_iter().peekable();
        for decided in self.decided.drain(..) {
            match decided {
                Decided::Applied(at, reply) => {
                    while results.next_if(|result| result.index < at.index).is_some() {}
                    reply.send(match results.next_if(|result| result.index == at.index) {
                        Some(result) => Ok(Applied { at, response: result.response }),
                        None => Err(Refusal::Unknown("the state machine returned no result for the command".into())),
                    });
                }
                Decided::Replaced(reply) => not_leader(reply),
                Decided::Passed(reply) => reply.send(Err(Refusal::Unknown(
                    "the command's result is unavailable because this node has already applied the \
                     entry at that log index"
                        .into(),
                ))),
            }
        }
        self.release_reads();
        if results.peek().is_some() {
            self.retain_results(results);
        }
    }

    /// Keeps results of the chunk just applied for the node that proposed the commands.
    fn retain_results(&self, results: impl Iterator<Item = ApplyResult>) {
        let mut recent = lock(&self.recent);
        for result in results {
            if let Some(run) = self.terms.iter().rev().find(|run| run.index <= result.index) {
                recent.push(LogId::new(run.term, result.index), result.response);
            }
        }
    }

    fn release_reads(&mut self) {
        match &self.failed {
            None => self.reads.release(self.applied.load(Ordering::Relaxed)),
            Some(why) => self.reads.fail(why),
        }
    }
}

fn check_whole(first: u64, last: u64, entries: &[Entry]) -> Result<(), Error> {
    let is_whole = entries.len() as u64 == last - first + 1
        && entries.iter().zip(first..).all(|(entry, index)| entry.index == index);
    if is_whole {
        Ok(())
    } else {
        let why = format!("log: one or more entries are missing in the range {first} to {last}");
        Err(in_log(first, last)(Error::corrupt(why)))
    }
}

/// Makes damage to the log name its entries, which distinguishes it from damage to the state.
fn in_log(first: u64, last: u64) -> impl Fn(Error) -> Error {
    move |error| match error {
        Error::Corrupt { place, indexes } => Error::Corrupt { place, indexes: indexes.or(Some(first..=last)) },
        other => other,
    }
}

/// Whether waiting is of no use: the node ends, or has failed.
fn is_over(queue: &ApplyQueue) -> bool {
    queue.is_closed() || queue.look(|jobs| jobs.iter().any(|job| matches!(job, ApplyJob::Fail { .. })))
}

/// Whether a thread that has other work may do these jobs: they do not wait and take little time. A follower's entries gather,
/// unless a reader waits for them.
fn are_few(jobs: &[ApplyJob], leads: bool, pace: &Pace) -> bool {
    let mut entries_count = 0;
    let mut is_awaited = leads;
    let are_simple = jobs.len() <= FEW_JOBS
        && jobs.iter().all(|job| match job {
            ApplyJob::Apply { entries, .. } => {
                entries_count += entries.len();
                // No entries: they are read from the log. A mark may take long.
                !entries.is_empty() && !entries.iter().any(Mark::is_in)
            }
            ApplyJob::ReadAt { .. } => {
                is_awaited = true;
                true
            }
            ApplyJob::Expect { .. } => true,
            _ => false,
        });
    are_simple && (is_awaited || entries_count == 0) && pace.is_quick(entries_count)
}

/// Answers the callers of a chunk that failed: the fate of their commands is not known.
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

#[cfg(test)]
#[cfg(feature = "mem")]
mod tests;

/// Whether the latest repair was for the same `error` in one of the entries `first..=last`. The cause is then the command or the
/// program, and another repair would not help.
fn recurs(events: &EventLoop, first: u64, last: u64, error: &Error) -> bool {
    let is_same = |reason: &str| {
        let (range, cause) = reason.strip_prefix("cannot apply entries ")?.split_once(": ")?;
        let (from, to) = range.split_once(" to ")?;
        let overlaps = from.parse::<u64>().ok()? <= last && first <= to.parse::<u64>().ok()?;
        Some(overlaps && error.to_string().replace(char::is_control, " ").starts_with(cause))
    };
    events.journal().repairs().last().and_then(|repair| is_same(&repair.reason)) == Some(true)
}
