//! The queue of events for the next turn of the loop, and the rules that make an event urgent.

use std::task::Waker;
use std::time::{Duration, Instant};

use d_engine_raft::{Event as CoreEvent, Input};
use tracing::Span;

use super::batching::{Batches, Hold, Part};
use super::reply::{Applied, Replies, ReplyReceiver, ReplySender};
use super::{Bounds, Event, NotAccepted};
use crate::util::queue::move_all;

/// Uses the clock of the application's runtime, which tests may pause.
type Deadline = tokio::time::Instant;

/// The minimum interval between checks for expired calls.
const EXPIRE_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Queue {
    events: Vec<Event>,
    pub(super) proposals: Vec<Event>,
    /// The number of calls in both lists, and the total size of their commands.
    calls: usize,
    bytes: usize,
    /// The calls that are waiting for a reply, whether or not they are still in this queue.
    writes: Replies<Applied>,
    reads: Replies<()>,
    /// Their earliest deadline, and when to check it.
    expires: Option<(Deadline, Instant)>,
    /// Whether `events` contains reads or reports of applied entries, both of which may be delayed.
    has_reads: bool,
    has_applied: bool,
    /// An event must be handled now.
    pub(super) is_urgent: bool,
    batches: Batches,
    hold: Hold,
    /// `Some` while the loop thread sleeps. The inner value is its wake-up time, if it has one.
    pub(super) sleeps_until: Option<Option<Instant>>,
    /// The loop thread has been asked to run a turn.
    pub(super) is_called: bool,
    pub(super) closed: bool,
}

impl Queue {
    pub(super) fn new() -> Self {
        Self {
            events: Vec::new(),
            proposals: Vec::new(),
            calls: 0,
            bytes: 0,
            writes: Replies::new(),
            reads: Replies::new(),
            expires: None,
            has_reads: false,
            has_applied: false,
            is_urgent: false,
            batches: Batches::default(),
            hold: Hold::NONE,
            sleeps_until: None,
            is_called: false,
            closed: false,
        }
    }

    /// Checks that `count` more calls with `bytes` bytes in total fit. The limit on calls in flight is not enough:
    /// calls can be abandoned and replaced faster than the loop drains their events.
    pub(super) fn check_room(&self, count: usize, bytes: usize, bounds: &Bounds) -> Result<(), NotAccepted> {
        if self.closed {
            return Err(NotAccepted::Closed);
        }
        let fits = self.calls + count <= bounds.calls && self.bytes.saturating_add(bytes) <= bounds.bytes;
        if fits { Ok(()) } else { Err(NotAccepted::Busy) }
    }

    /// Adds an event, and returns whether it must be handled now.
    pub(super) fn add(&mut self, event: Event) -> bool {
        self.calls += usize::from(event.is_call());
        self.bytes += event.command_len();
        let is_urgent = !self.may_wait(&event);
        self.is_urgent |= is_urgent;
        match event {
            Event::Propose { .. } => self.proposals.push(event),
            _ => self.events.push(event),
        }
        is_urgent
    }

    fn may_wait(&mut self, event: &Event) -> bool {
        match event {
            Event::Propose { .. } => {
                let Hold { proposals_min, proposals_until, .. } = self.hold;
                // The loop thread runs a turn at that time anyway. Reading the clock only saves a wake-up for the first
                // proposal.
                let is_late = self.proposals.is_empty() && proposals_until.is_some_and(|until| Instant::now() >= until);
                self.proposals.len() + 1 < proposals_min && !is_late
            }
            // A lease read is never delayed, because it may be served immediately.
            Event::Read { by_lease, .. } => {
                let is_first = !std::mem::replace(&mut self.has_reads, true);
                let is_late = is_first && self.hold.reads_until.is_some_and(|until| Instant::now() >= until);
                self.hold.reads && !by_lease && !is_late
            }
            Event::Core(event) if matches!(**event, CoreEvent::Input(Input::Applied { .. })) => {
                self.has_applied = true;
                self.hold.applied
            }
            _ => false,
        }
    }

    /// Adds a call that may share a turn with others. `in_flight` is the number of calls in flight.
    pub(super) fn add_to_batch(&mut self, call: Event, in_flight: usize) -> Part {
        let may_share = matches!(call, Event::Propose { .. } | Event::Read { by_lease: false, .. });
        let was_urgent = self.is_urgent;
        if !self.add(call) {
            return Part::Waits;
        }
        let part = if may_share { self.batches.join(in_flight) } else { Part::Runs };
        if part != Part::Runs {
            self.is_urgent = was_urgent;
        }
        part
    }

    /// Closes a batch when the caller that opened it resumes. Returns whether an event is urgent.
    pub(super) fn close_batch(&mut self, number: u64) -> bool {
        self.batches.close(number);
        let is_late = self.hold.proposals_until.is_some_and(|until| Instant::now() >= until);
        self.is_urgent |= is_late && !self.proposals.is_empty();
        self.set_hold(self.hold);
        self.is_urgent
    }

    /// Moves all events except the proposals into `into`.
    pub(super) fn take_events(&mut self, into: &mut Vec<Event>) {
        self.calls -= self.events.iter().filter(|event| event.is_call()).count();
        move_all(&mut self.events, into);
        (self.is_urgent, self.has_reads, self.has_applied) = (false, false, false);
        self.batches.clear();
    }

    /// Moves the proposals into `into`.
    pub(super) fn take_proposals(&mut self, into: &mut Vec<Event>) {
        self.calls -= self.proposals.len();
        self.bytes = 0;
        move_all(&mut self.proposals, into);
    }

    /// Sets the hold, and marks the queue as urgent if it has events that may no longer be delayed.
    pub(super) fn set_hold(&mut self, hold: Hold) {
        self.hold = hold;
        let proposals = self.proposals.len();
        let has_batch = self.batches.open_until().is_some();
        self.is_urgent |= !has_batch && proposals > 0 && proposals >= hold.proposals_min
            || !has_batch && self.has_reads && !hold.reads
            || self.has_applied && !hold.applied;
    }

    /// When the loop thread must run its next turn.
    pub(super) fn next_turn(&self) -> Option<Instant> {
        let proposals_until = self.hold.proposals_until.filter(|_| !self.proposals.is_empty());
        let reads_until = self.hold.reads_until.filter(|_| self.has_reads);
        let expires = self.expires.map(|(_, at)| at);
        [self.hold.next_turn, proposals_until, reads_until, self.batches.open_until(), expires]
            .into_iter()
            .flatten()
            .min()
    }

    /// Whether the loop thread would sleep past its next turn. Returns true once per sleep, since the thread then rechecks.
    pub(super) fn must_wake(&mut self) -> bool {
        let next_turn = self.next_turn();
        let is_earlier = |until: Option<Instant>| match (next_turn, until) {
            (Some(next_turn), Some(until)) => next_turn < until,
            (next_turn, None) => next_turn.is_some(),
            (None, Some(_)) => false,
        };
        self.sleeps_until.take_if(|until| is_earlier(*until)).is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty() && self.proposals.is_empty()
    }

    /// Removes and returns all queued events.
    pub(super) fn clear(&mut self) -> Vec<Event> {
        self.events.append(&mut self.proposals);
        std::mem::take(&mut self.events)
    }

    pub(super) fn begin_write(
        &mut self,
        deadline: Deadline,
        span: Option<Span>,
    ) -> (ReplySender<Applied>, ReplyReceiver<Applied>) {
        self.expire_at(deadline);
        self.writes.begin_followed(deadline, span)
    }

    pub(super) fn begin_read(&mut self, deadline: Deadline) -> (ReplySender<()>, ReplyReceiver<()>) {
        self.expire_at(deadline);
        self.reads.begin(deadline)
    }

    fn expire_at(&mut self, deadline: Deadline) {
        if self.expires.is_none_or(|(earliest, _)| deadline < earliest) {
            let time = deadline.saturating_duration_since(Deadline::now());
            self.expires = Some((deadline, Instant::now() + time));
        }
    }

    /// If a check is due, times out the expired calls and adds their wakers to `callers`. Returns false if no call is waiting.
    pub(super) fn expire(&mut self, now: Instant, callers: &mut Vec<Waker>) -> bool {
        if self.expires.is_some_and(|(_, at)| at <= now) {
            let clock = Deadline::now();
            let next = [self.writes.expire(clock, callers), self.reads.expire(clock, callers)];
            let next = next.into_iter().flatten().min();
            // Deadlines that are close together are handled in one check.
            self.expires = next.map(|next| (next, now + next.saturating_duration_since(clock).max(EXPIRE_INTERVAL)));
        }
        self.expires.is_some()
    }

    /// Makes the next [`expire`](Queue::expire) check the calls, regardless of the earliest deadline.
    pub(super) fn expire_now(&mut self, now: Instant) {
        self.expires = self.expires.map(|(deadline, at)| (deadline, at.min(now)));
    }
}
