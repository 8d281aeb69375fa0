//! The event loop of a node: calls, messages of peers and results of its threads on their way to the [`Consensus`](crate::consensus::Consensus).
//!
//! The thread that adds an event also runs the loop, unless another thread already does ([`Combiner`]): no thread is woken to take
//! it. The loop's own thread takes the turns that no event brings, such as timeouts. What may wait for an event that is near
//! ([`batching`]) waits for it, and shares its writes and messages.
//!
//! Each kind of event has its bound. Calls beyond theirs, in number or in bytes, are refused as busy at once; messages beyond
//! theirs are dropped; results need none, since each belongs to a command of the consensus core.
//!
//! A call is in flight from its beginning to its end, whether it waits for a leader, for another node or here. A call that has
//! ended without a reply is in flight no more, although consensus may decide its command much later. What is kept for it then
//! is bounded by what the consensus core keeps, and cleared by [`Pruning`].

pub(crate) mod batching;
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

use crate::damage::{Damage, Journal};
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

/// One thing for consensus. Most events are calls, which are small: what is large is boxed.
pub(crate) enum Event {
    /// A result or a report of the node's own threads, for the consensus core.
    Core(Box<CoreEvent>),
    Message {
        from: NodeId,
        message: Box<Message>,
    },
    Propose {
        command: Bytes,
        reply: ReplySender<Applied>,
    },
    /// Asks for a read index; the reply comes once it is applied here.
    Read {
        by_lease: bool,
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
        reply: ReplySender<LogId>,
    },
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

/// What takes the turns of the loop.
pub(crate) trait LoopBody: Send {
    /// Handles the events that have come; never waits.
    fn turn(&mut self) -> Committed;

    /// A turn has panicked: the node has failed.
    fn fail(&self, why: String);

    /// The loop has ended.
    fn end(self: Box<Self>);
}

/// What a turn leaves to the thread that has run it, for when other threads may run the loop.
pub(crate) struct Committed {
    /// `None`: nothing is to be applied that cannot wait.
    pub(crate) apply: Option<Arc<dyn Apply>>,
    /// The disk thread has something to do.
    pub(crate) writes_wait: bool,
}

/// Applies committed entries.
pub(crate) trait Apply: Send + Sync {
    /// Applies them on this thread, if they are few and the state machine is quick, else on the apply thread.
    fn run(&self, events: &EventLoop);

    /// Lets the apply thread do it.
    fn wake(&self);
}

/// Says when to look for calls that have ended: whenever twice as many wait as were left the last time.
pub(crate) struct Pruning {
    at: usize,
}

impl Pruning {
    /// With fewer it is not worth looking.
    pub(crate) const MIN: usize = 1 << 12;

    pub(crate) fn new() -> Self {
        Self { at: Self::MIN }
    }

    pub(crate) fn is_due(&self, waiting: usize) -> bool {
        waiting >= self.at
    }

    pub(crate) fn done(&mut self, left: usize) {
        self.at = Self::MIN.max(left.saturating_mul(2));
    }
}

/// Bounds of an [`EventLoop`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    /// Calls in flight.
    pub(crate) calls: usize,
    /// Bytes of their commands and queries.
    pub(crate) bytes: usize,
    /// Messages of peers that wait.
    pub(crate) messages: usize,
}

/// Why a call was not accepted; it has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotAccepted {
    /// As many calls are in flight as may be.
    Busy,
    /// The node has stopped, or is stopping.
    Closed,
}

/// Between two looks for expired calls after the loop's end.
const EXPIRE_INTERVAL_MIN: Duration = Duration::from_millis(1);
const EXPIRE_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// Whose thread runs the loop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Runner {
    /// A caller's or a socket's.
    Guest,
    /// The disk's or the apply thread, which have work of their own.
    Worker,
}

impl Runner {
    /// Turns that it takes for others before the loop's own thread goes on.
    const fn turns_max(self) -> usize {
        match self {
            Self::Guest => 8,
            Self::Worker => 2,
        }
    }
}

pub(crate) struct EventLoop {
    queue: Mutex<Queue>,
    /// Wakes the loop's own thread.
    wake: Condvar,
    body: Combiner<Box<dyn LoopBody>>,
    bounds: Bounds,
    in_flight: InFlight,
    takes_calls: AtomicBool,
    messages: AtomicUsize,
    dropped: AtomicUsize,
    journal: Journal,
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
            messages: AtomicUsize::new(0),
            dropped: AtomicUsize::new(0),
            journal: Journal::default(),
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

    /// Marks the data directory for repair at the next start, and stops the node. Blocks until the marker is durable.
    pub(crate) fn report_damage(&self, damage: Damage, why: String) {
        self.journal.mark(damage, &why);
        self.report(d_engine_raft::Input::StorageFailed { why });
    }

    /// Lets a call of `bytes` be in flight.
    pub(crate) fn admit(&self, kind: Kind, bytes: usize) -> Result<Permit<'_>, NotAccepted> {
        self.admit_several(kind, 1, bytes)
    }

    /// Lets `count` calls of `bytes` together be in flight.
    pub(crate) fn admit_several(&self, kind: Kind, count: usize, bytes: usize) -> Result<Permit<'_>, NotAccepted> {
        self.in_flight.admit(kind, count, bytes, &self.bounds)
    }

    /// How many calls are in flight.
    pub(crate) fn calls(&self) -> usize {
        self.in_flight.count()
    }

    /// How many of them are writes.
    pub(crate) fn writes(&self) -> usize {
        self.in_flight.writes()
    }

    /// Whether callers are served. A node that ends still hands leadership over when it serves them no more.
    pub(crate) fn takes_calls(&self) -> bool {
        self.takes_calls.load(Ordering::Acquire)
    }

    pub(crate) fn refuse_calls(&self) {
        self.takes_calls.store(false, Ordering::Release);
    }

    /// Proposes a command; the reply comes once it is applied here.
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

    /// [`propose`](EventLoop::propose) of all commands or none, under one lock. They get consecutive places in the log.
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

    /// [`propose`](EventLoop::propose) without a deadline, in no batch.
    pub(crate) fn propose_unbounded(&self, command: Bytes) -> Result<ReplyReceiver<Applied>, NotAccepted> {
        self.submit(|reply| Event::Propose { command, reply })
    }

    /// Asks for a read index, which a leader may give by its lease if `by_lease`.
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

    /// [`read`](EventLoop::read) for tests: within a minute, and without joining a batch.
    #[cfg(test)]
    pub(crate) fn read_alone(&self, by_lease: bool) -> Result<ReplyReceiver<()>, NotAccepted> {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        self.read(by_lease, deadline).map(|submitted| submitted.receiver)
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
        self.submit(|reply| Event::Snapshot { reply })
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

    /// Adds `count` calls of `bytes` together; `add` says what their caller is to do, given how many calls are in flight.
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

    /// Takes a peer's messages, in order, and drops those beyond the bound; false: the loop has ended.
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
        // After the loop's end the result does not matter.
        self.add([Event::Core(Box::new(event.into()))], Runner::Worker);
    }

    fn add(&self, events: impl IntoIterator<Item = Event>, runner: Runner) -> bool {
        let mut queue = lock(&self.queue);
        if queue.closed {
            return false;
        }
        // For what else is urgent, the thread that has added it runs the loop.
        let is_urgent = events.into_iter().fold(false, |urgent, event| queue.add(event) | urgent);
        self.run_or_wake(queue, is_urgent, runner);
        true
    }

    /// Runs the loop if that is urgent; otherwise wakes its own thread, if that sleeps longer than the events may wait.
    fn run_or_wake(&self, mut queue: MutexGuard<'_, Queue>, is_urgent: bool, runner: Runner) {
        let must_wake = !is_urgent && queue.must_wake();
        drop(queue);
        if is_urgent {
            self.run(runner);
        } else if must_wake {
            self.wake.notify_one();
        }
    }

    /// Runs the loop on this thread for what is urgent, unless another thread already does.
    fn run(&self, runner: Runner) {
        let has_more = |Committed { apply, writes_wait }| {
            match apply {
                // The next writes come before applying the last ones.
                Some(apply) if runner == Runner::Worker && writes_wait => apply.wake(),
                Some(apply) => apply.run(self),
                None => {}
            }
            lock(&self.queue).is_urgent
        };
        if self.body.run(runner.turns_max(), |body| self.turn(body), has_more) {
            lock(&self.queue).is_called = true;
            self.wake.notify_one();
        }
    }

    /// One turn. A panic ends the node, and not the thread, which may be a caller's. `None`: the loop has not begun, or has ended.
    fn turn(&self, body: &mut Option<Box<dyn LoopBody>>) -> Option<Committed> {
        let running = body.as_mut()?;
        match catch(|| running.turn()) {
            Ok(committed) => Some(committed),
            Err(what) => {
                tracing::error!(what, "the consensus loop panicked");
                // Its state is not looked at again.
                if let Some(body) = body.take() {
                    body.fail(format!("the consensus loop panicked: {what}"));
                }
                self.abandon();
                None
            }
        }
    }

    /// The loop's own thread: takes the turns that no event brings, until the loop is closed and empty.
    pub(crate) fn serve(&self, body: Box<dyn LoopBody>) {
        *self.body.wait() = Some(body);
        loop {
            let mut state = self.body.wait();
            let Some(committed) = self.turn(&mut state) else { return };
            if let Some(apply) = committed.apply {
                // Heartbeats wait for no state machine.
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

    /// Waits until the loop's own thread has something to do.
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

    /// Says after a turn what may wait.
    pub(crate) fn set_hold(&self, hold: Hold) {
        let mut queue = lock(&self.queue);
        queue.set_hold(hold);
        let must_wake = queue.must_wake();
        drop(queue);
        if must_wake {
            self.wake.notify_one();
        }
    }

    /// Takes no events from now on.
    pub(crate) fn close(&self) {
        lock(&self.queue).closed = true;
        self.wake.notify_one();
    }

    /// The loop has ended by a fault: drops all events, which gives their callers an error.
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

    /// Moves the proposals into `into` if there are at least `min`, or no more will come.
    pub(crate) fn take_proposals(&self, into: &mut Vec<Event>, min: usize) {
        let mut queue = lock(&self.queue);
        if queue.proposals.len() >= min || queue.closed {
            queue.take_proposals(into);
        }
    }

    /// Ends the calls whose deadline has passed, whichever thread has them; false: no call waits.
    pub(crate) fn expire_calls(&self) -> bool {
        let mut callers = Vec::new();
        let some_wait = lock(&self.queue).expire(Instant::now(), &mut callers);
        callers.into_iter().for_each(Waker::wake);
        some_wait
    }

    /// After the loop's end: ends the calls that still wait at their deadlines, should the thread that has them hang.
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
