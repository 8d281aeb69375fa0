//! A node's event loop, which passes calls, peer messages and worker results to [`Consensus`](crate::consensus::Consensus).
//!
//! The thread that adds an event also runs the loop, unless another thread is already running it ([`Combiner`]), so no
//! thread has to be woken. The loop thread runs the turns that no event triggers, such as timeouts. Some events are
//! delayed briefly ([`batching`]), so that they share disk writes and messages with later ones.
//!
//! Each kind of event is bounded. Calls that exceed the count or byte limit are rejected immediately as busy, and
//! excess messages are dropped. Results need no limit, because each one corresponds to a command of the consensus core.
//!
//! A call is in flight from start to finish, whether it is waiting for a leader, for another node or for this one. A
//! call that ends without a reply is no longer in flight, although consensus may decide its command much later. The
//! state left behind for it is bounded by what the consensus core retains, and is cleared by [`Pruning`].

pub(crate) mod batching;
pub(crate) mod failures;
mod in_flight;
mod queue;
mod reply;
mod submitted;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::task::Waker;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_core::LogId;
use d_engine_raft::{Change, Event as CoreEvent, Message, NodeId};

use crate::damage::Journal;
use crate::util::combiner::Combiner;
use crate::util::spans;
use crate::util::sync::{lock, unpoisoned};
use crate::util::threads::catch;
use batching::{Hold, Part};
use in_flight::InFlight;
pub(crate) use in_flight::{Kind, Permit};
use queue::Queue;
pub(crate) use reply::{Applied, Refusal, ReplyReceiver, ReplySender};
use submitted::{BatchLead, Submitted};

/// An input to consensus. Most events are calls, which are small, so large variants are boxed.
pub(crate) enum Event {
    /// A result or report from one of the node's threads, for the consensus core.
    Core(Box<CoreEvent>),
    Message {
        from: NodeId,
        message: Box<Message>,
    },
    Propose {
        command: Bytes,
        reply: ReplySender<Applied>,
    },
    /// Requests a read index. The reply is sent once this node has applied that index.
    Read {
        by_lease: bool,
        reply: ReplySender<()>,
    },
    /// The reply is sent once this node has applied `index`.
    WaitApplied {
        index: u64,
        reply: ReplySender<()>,
    },
    /// The reply is the index of the new configuration, once it has committed.
    Change {
        change: Box<Change>,
        reply: ReplySender<u64>,
    },
    Transfer {
        to: NodeId,
        reply: ReplySender<()>,
    },
    /// Appends a no-op with a payload. The reply is its id, once the leader has appended it.
    Mark {
        data: Box<Bytes>,
        reply: ReplySender<LogId>,
    },
    /// The reply is the last entry of the snapshot, once that is durable.
    Snapshot {
        freshness: Freshness,
        reply: ReplySender<LogId>,
    },
}

/// How recent a requested snapshot must be.
#[derive(Clone, Copy)]
pub(crate) enum Freshness {
    /// It includes every entry that was applied before the request.
    Current,
    /// It need only cover the purged entries, so a build in progress suffices.
    Any,
}

const _: () = assert!(size_of::<Event>() <= 48);

impl Event {
    fn is_call(&self) -> bool {
        !matches!(self, Self::Core(_) | Self::Message { .. })
    }

    fn command_len(&self) -> usize {
        match self {
            Self::Propose { command, .. } => command.len(),
            _ => 0,
        }
    }
}

/// The code that runs in each turn of the loop.
pub(crate) trait LoopBody: Send {
    /// Handles the pending events. Must not block.
    fn turn(&mut self) -> Committed;

    /// Fails the node after a turn has panicked.
    fn fail(&self, why: String);

    /// Called when the loop exits normally.
    fn end(self: Box<Self>);
}

/// Work that the thread that ran a turn does after it has released the loop to other threads.
pub(crate) struct Committed {
    /// `None` if no entries need to be applied urgently.
    pub(crate) apply: Option<Arc<dyn Apply>>,
    /// Writes are queued for the disk thread.
    pub(crate) writes_wait: bool,
}

/// Applies committed entries.
pub(crate) trait Apply: Send + Sync {
    /// Applies them on this thread if they are few and the state machine is fast, and otherwise on the apply thread.
    fn run(&self, events: &EventLoop);

    /// Wakes the apply thread to apply them.
    fn wake(&self);
}

/// Decides when to prune abandoned calls: whenever the number of waiters has doubled since the last pruning.
#[derive(Default)]
pub(crate) struct Pruning {
    at: usize,
}

impl Pruning {
    /// Pruning is not worthwhile with fewer waiters than this.
    pub(crate) const MIN: usize = 1 << 12;

    pub(crate) fn is_due(&self, waiting: usize) -> bool {
        waiting >= self.at.max(Self::MIN)
    }

    pub(crate) fn done(&mut self, left: usize) {
        self.at = left.saturating_mul(2);
    }
}

/// Bounds of an [`EventLoop`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    /// The maximum number of calls in flight.
    pub(crate) calls: usize,
    /// The maximum total size of their commands and queries.
    pub(crate) bytes: usize,
    /// The maximum number of queued peer messages.
    pub(crate) messages: usize,
}

/// Why a call was not accepted. Such a call has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotAccepted {
    /// The limit on calls or bytes has been reached.
    Busy,
    /// The node has stopped, or is stopping.
    Closed,
}

/// Bounds on the interval between checks for expired calls after the loop has exited.
const EXPIRE_INTERVAL_MIN: Duration = Duration::from_millis(1);
const EXPIRE_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// The kind of thread that runs the loop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Runner {
    /// The thread of a caller or a connection.
    Guest,
    /// The disk thread or the apply thread, which has its own work to do.
    Worker,
}

impl Runner {
    /// The maximum number of turns that it runs before it hands over to the loop thread.
    const fn turns_max(self) -> usize {
        match self {
            Self::Guest => 8,
            Self::Worker => 2,
        }
    }
}

pub(crate) struct EventLoop {
    queue: Mutex<Queue>,
    /// Wakes the loop thread.
    wake: Condvar,
    body: Combiner<Box<dyn LoopBody>>,
    bounds: Bounds,
    in_flight: InFlight,
    takes_calls: AtomicBool,
    holds_writes: AtomicBool,
    messages: AtomicUsize,
    dropped: AtomicUsize,
    journal: Journal,
    failures: failures::Failures,
}

impl EventLoop {
    pub(crate) fn new(bounds: Bounds) -> Self {
        Self {
            queue: Mutex::new(Queue::new()),
            wake: Condvar::new(),
            body: Combiner::new(),
            bounds,
            in_flight: InFlight::default(),
            takes_calls: AtomicBool::new(true),
            holds_writes: AtomicBool::new(false),
            messages: AtomicUsize::new(0),
            dropped: AtomicUsize::new(0),
            journal: Journal::default(),
            failures: failures::Failures::default(),
        }
    }

    /// Sets where damage and repairs are recorded.
    pub(crate) fn with_journal(mut self, journal: Journal) -> Self {
        self.journal = journal;
        self
    }

    pub(crate) fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Admits one call of `bytes` bytes.
    pub(crate) fn admit(&self, kind: Kind, bytes: usize) -> Result<Permit<'_>, NotAccepted> {
        self.admit_several(kind, 1, bytes)
    }

    /// Admits `count` calls with `bytes` bytes in total.
    pub(crate) fn admit_several(&self, kind: Kind, count: usize, bytes: usize) -> Result<Permit<'_>, NotAccepted> {
        if kind == Kind::Write && self.holds_writes.load(Ordering::Relaxed) {
            return Err(NotAccepted::Busy);
        }
        self.in_flight.admit(kind, count, bytes, &self.bounds)
    }

    /// Sets whether new writes are rejected as busy, so that the node's own commands find room.
    pub(crate) fn hold_writes(&self, holds: bool) {
        self.holds_writes.store(holds, Ordering::Relaxed);
    }

    /// Whether an empty queue has room for a command of `bytes` bytes.
    pub(crate) fn could_fit(&self, bytes: usize) -> bool {
        bytes <= self.bounds.bytes
    }

    /// The number of calls in flight.
    pub(crate) fn calls(&self) -> usize {
        self.in_flight.count()
    }

    /// The number of writes in flight.
    pub(crate) fn writes(&self) -> usize {
        self.in_flight.writes()
    }

    /// Whether the node accepts calls. During shutdown it stops accepting them, but still transfers leadership.
    pub(crate) fn takes_calls(&self) -> bool {
        self.takes_calls.load(Ordering::Acquire)
    }

    pub(crate) fn refuse_calls(&self) {
        self.takes_calls.store(false, Ordering::Release);
    }

    /// Proposes a command. The reply is sent once this node has applied it.
    pub(crate) fn propose(
        &self,
        command: Bytes,
        deadline: tokio::time::Instant,
    ) -> Result<Submitted<'_, ReplyReceiver<Applied>>, NotAccepted> {
        let span = spans::current();
        self.submit_to_batch(1, command.len(), |queue, in_flight| {
            let (reply, receiver) = queue.begin_write(deadline, span);
            (queue.add_to_batch(Event::Propose { command, reply }, in_flight), receiver)
        })
    }

    /// Like [`propose`](EventLoop::propose), but queues all commands or none under one lock, so they get consecutive indexes.
    pub(crate) fn propose_all(
        &self,
        commands: Vec<Bytes>,
        deadline: tokio::time::Instant,
    ) -> Result<Submitted<'_, Vec<ReplyReceiver<Applied>>>, NotAccepted> {
        self.submit_to_batch(commands.len(), commands.iter().map(Bytes::len).sum(), |queue, in_flight| {
            let mut part = Part::Waits;
            let add = |command| {
                let (reply, receiver) = queue.begin_write(deadline, None);
                part = part.max(queue.add_to_batch(Event::Propose { command, reply }, in_flight));
                receiver
            };
            let receivers = commands.into_iter().map(add).collect();
            (part, receivers)
        })
    }

    /// Like [`propose`](EventLoop::propose), but without a deadline and without joining a batch.
    pub(crate) fn propose_unbounded(&self, command: Bytes) -> Result<ReplyReceiver<Applied>, NotAccepted> {
        self.submit(|reply| Event::Propose { command, reply })
    }

    /// Requests a read index. If `by_lease` is set, the leader may rely on its lease instead of a confirmation round.
    pub(crate) fn read(
        &self,
        by_lease: bool,
        deadline: tokio::time::Instant,
    ) -> Result<Submitted<'_, ReplyReceiver<()>>, NotAccepted> {
        self.submit_to_batch(1, 0, |queue, in_flight| {
            let (reply, receiver) = queue.begin_read(deadline);
            (queue.add_to_batch(Event::Read { by_lease, reply }, in_flight), receiver)
        })
    }

    /// Like [`read`](EventLoop::read), for tests: has a one-minute deadline, and does not wait for a batch.
    #[cfg(test)]
    pub(crate) fn read_alone(&self, by_lease: bool) -> Result<ReplyReceiver<()>, NotAccepted> {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        self.read(by_lease, deadline).map(|submitted| submitted.receiver)
    }

    pub(crate) fn wait_applied(&self, index: u64) -> Result<ReplyReceiver<()>, NotAccepted> {
        self.submit(|reply| Event::WaitApplied { index, reply })
    }

    pub(crate) fn change(&self, change: Change) -> Result<ReplyReceiver<u64>, NotAccepted> {
        self.submit(|reply| Event::Change { change: Box::new(change), reply })
    }

    pub(crate) fn transfer(&self, to: NodeId) -> Result<ReplyReceiver<()>, NotAccepted> {
        self.submit(|reply| Event::Transfer { to, reply })
    }

    /// Appends a no-op that carries `data`. The reply does not wait for the commit, so another leader may still replace the entry.
    pub(crate) fn mark(&self, data: Bytes) -> Result<ReplyReceiver<LogId>, NotAccepted> {
        self.submit(|reply| Event::Mark { data: Box::new(data), reply })
    }

    pub(crate) fn snapshot(&self) -> Result<ReplyReceiver<LogId>, NotAccepted> {
        self.snapshot_with(Freshness::Current)
    }

    pub(crate) fn snapshot_with(&self, freshness: Freshness) -> Result<ReplyReceiver<LogId>, NotAccepted> {
        self.submit(|reply| Event::Snapshot { freshness, reply })
    }

    fn submit<T>(&self, call: impl FnOnce(ReplySender<T>) -> Event) -> Result<ReplyReceiver<T>, NotAccepted> {
        let (reply, receiver) = reply::unbounded();
        let call = call(reply);
        let mut queue = lock(&self.queue);
        queue.check_room(1, call.command_len(), &self.bounds)?;
        let is_urgent = queue.add(call);
        self.run_or_wake(queue, is_urgent, Runner::Guest);
        Ok(receiver)
    }

    /// Queues `count` calls with `bytes` bytes in total. `add` receives the number of calls in flight, and returns what
    /// the caller must do.
    fn submit_to_batch<R>(
        &self,
        count: usize,
        bytes: usize,
        add: impl FnOnce(&mut Queue, usize) -> (Part, R),
    ) -> Result<Submitted<'_, R>, NotAccepted> {
        let in_flight = self.calls();
        let mut queue = lock(&self.queue);
        queue.check_room(count, bytes, &self.bounds)?;
        let (part, receiver) = add(&mut queue, in_flight);
        self.run_or_wake(queue, part == Part::Runs, Runner::Guest);
        let batch = match part {
            Part::Yields(number) => Some(BatchLead { events: self, number }),
            Part::Runs | Part::Waits => None,
        };
        Ok(Submitted { receiver, batch })
    }

    /// Queues a peer's messages in order, and drops those that exceed the limit. Returns false if the loop is closed.
    pub(crate) fn deliver(&self, from: NodeId, mut messages: Vec<Message>) -> bool {
        let (count, max) = (messages.len(), self.bounds.messages);
        let fitting = |waiting: usize| count.min(max.saturating_sub(waiting));
        let more = |waiting| Some(waiting + fitting(waiting));
        let before = self.messages.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).unwrap_or(max);
        let taken = fitting(before);
        if taken < count {
            messages.truncate(taken);
            let dropped = self.dropped.fetch_add(count - taken, Ordering::Relaxed);
            if dropped == 0 || dropped / 1000 != (dropped + count - taken) / 1000 {
                tracing::warn!(
                    from,
                    "dropping peer messages because they are arriving faster than they can be processed"
                );
            }
        }
        let messages = messages.into_iter().map(|message| Event::Message { from, message: Box::new(message) });
        let is_open = self.add(messages, Runner::Guest);
        if !is_open {
            self.messages.fetch_sub(taken, Ordering::Relaxed);
        }
        is_open
    }

    /// Reports a result of the node's own threads to the consensus core.
    pub(crate) fn report(&self, event: impl Into<CoreEvent>) {
        // Once the loop is closed, the result no longer matters.
        self.add([Event::Core(Box::new(event.into()))], Runner::Worker);
    }

    fn add(&self, events: impl IntoIterator<Item = Event>, runner: Runner) -> bool {
        let mut queue = lock(&self.queue);
        if queue.closed {
            return false;
        }
        // Only these events count here: any other urgent event is handled by the thread that added it.
        let is_urgent = events.into_iter().fold(false, |urgent, event| queue.add(event) | urgent);
        self.run_or_wake(queue, is_urgent, runner);
        true
    }

    /// Runs the loop if `is_urgent`. Otherwise, wakes the loop thread if it would sleep past the time when an event is due.
    fn run_or_wake(&self, mut queue: MutexGuard<'_, Queue>, is_urgent: bool, runner: Runner) {
        let must_wake = !is_urgent && queue.must_wake();
        drop(queue);
        if is_urgent {
            self.run(runner);
        } else if must_wake {
            self.wake.notify_one();
        }
    }

    /// Handles urgent events on this thread, unless another thread is already running the loop.
    fn run(&self, runner: Runner) {
        let has_more = |Committed { apply, writes_wait }| {
            match apply {
                // Pending disk writes take priority over applying entries.
                Some(apply) if runner == Runner::Worker && writes_wait => apply.wake(),
                Some(apply) => apply.run(self),
                None => {}
            }
            lock(&self.queue).is_urgent
        };
        if self.body.run(runner.turns_max(), |body| self.turn(body), has_more) {
            self.request_turn();
        }
    }

    /// Makes the loop thread run a turn.
    pub(crate) fn request_turn(&self) {
        lock(&self.queue).is_called = true;
        self.wake.notify_one();
    }

    /// Runs one turn. A panic fails the node but does not unwind the thread, which may belong to a caller. Returns
    /// `None` if the loop has not started or has exited.
    fn turn(&self, body: &mut Option<Box<dyn LoopBody>>) -> Option<Committed> {
        let running = body.as_mut()?;
        match catch(|| running.turn()) {
            Ok(committed) => Some(committed),
            Err(what) => {
                tracing::error!("the consensus loop panicked");
                // The body may be inconsistent after the panic, so it never runs again.
                if let Some(body) = body.take() {
                    body.fail(format!("the consensus loop panicked: {what}"));
                }
                self.abandon();
                None
            }
        }
    }

    /// The loop thread: runs the turns that no event triggers, until the queue is closed and empty.
    pub(crate) fn serve(&self, body: Box<dyn LoopBody>) {
        *self.body.wait() = Some(body);
        loop {
            let mut state = self.body.wait();
            let Some(committed) = self.turn(&mut state) else { return };
            if let Some(apply) = committed.apply {
                // Never apply on this thread, so that the state machine cannot delay heartbeats.
                apply.wake();
            }
            let queue = lock(&self.queue);
            if queue.closed && queue.is_empty() {
                drop(queue);
                let body = state.take();
                drop(state);
                return body.into_iter().for_each(|body| body.end());
            }
            drop((queue, state));
            self.expire_calls();
            fence(Ordering::SeqCst);
            self.sleep();
        }
    }

    /// Blocks the loop thread until it has work.
    fn sleep(&self) {
        let mut queue = lock(&self.queue);
        loop {
            let next_turn = queue.next_turn();
            let time = next_turn.map(|at| at.saturating_duration_since(Instant::now()));
            let is_due = queue.is_called || queue.closed || queue.is_urgent;
            if is_due || time.is_some_and(|time| time.is_zero()) {
                queue.is_called = false;
                return;
            }
            queue.sleeps_until = Some(next_turn);
            queue = match time {
                None => unpoisoned(self.wake.wait(queue)),
                Some(time) => unpoisoned(self.wake.wait_timeout(queue, time)).0,
            };
            queue.sleeps_until = None;
        }
    }

    /// Sets which events may be delayed. Called after each turn.
    pub(crate) fn set_hold(&self, hold: Hold) {
        let mut queue = lock(&self.queue);
        queue.set_hold(hold);
        let must_wake = queue.must_wake();
        drop(queue);
        if must_wake {
            self.wake.notify_one();
        }
    }

    /// Stops accepting events.
    pub(crate) fn close(&self) {
        lock(&self.queue).closed = true;
        self.wake.notify_one();
    }

    /// Closes the loop after a fatal error, and drops all events so that their callers get an error.
    pub(crate) fn abandon(&self) {
        let mut queue = lock(&self.queue);
        queue.closed = true;
        let events = queue.clear();
        drop(queue);
        drop(events);
        self.wake.notify_one();
    }

    /// Moves everything but the proposals into `into`.
    pub(crate) fn take_events(&self, into: &mut Vec<Event>) {
        lock(&self.queue).take_events(into);
        let messages = into.iter().filter(|event| matches!(event, Event::Message { .. })).count();
        self.messages.fetch_sub(messages, Ordering::Relaxed);
    }

    /// Moves the proposals into `into` if there are at least `min`, or if the loop is closed.
    pub(crate) fn take_proposals(&self, into: &mut Vec<Event>, min: usize) {
        let mut queue = lock(&self.queue);
        if queue.proposals.len() >= min || queue.closed {
            queue.take_proposals(into);
        }
    }

    /// Times out the calls whose deadline has passed, whichever thread holds them. Returns false if no call is waiting.
    pub(crate) fn expire_calls(&self) -> bool {
        let mut callers = Vec::new();
        let some_wait = lock(&self.queue).expire(Instant::now(), &mut callers);
        callers.into_iter().for_each(Waker::wake);
        some_wait
    }

    /// Keeps enforcing the deadlines of the remaining calls after the loop has exited, in case the thread that holds
    /// them hangs.
    pub(crate) fn expire_remaining_calls(&self) {
        let mut pause = EXPIRE_INTERVAL_MIN;
        loop {
            lock(&self.queue).expire_now(Instant::now());
            if !self.expire_calls() {
                return;
            }
            std::thread::sleep(pause);
            pause = EXPIRE_INTERVAL_MAX.min(2 * pause);
        }
    }
}

#[cfg(test)]
mod tests;
