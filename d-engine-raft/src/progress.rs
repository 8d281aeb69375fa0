//! What a leader knows of one follower: how far its log matches, and what is under way to it.

use std::collections::VecDeque;
use std::time::Duration;

/// How entries flow to a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    /// Looking for the place where the logs agree, one empty message at a time.
    Probe,
    /// Needs entries that are purged: a snapshot is on its way.
    Snapshot,
    /// The place is known: entries flow without waiting for answers, within the window.
    Replicate,
}

#[derive(Debug, Clone)]
pub(crate) struct Progress {
    /// The follower's data directory.
    pub(crate) incarnation: u128,
    /// Highest index known to equal the leader's log, durably. Never goes back within a term.
    pub(crate) matched: u64,
    /// Next index to send.
    pub(crate) next: u64,
    pub(crate) flow: Flow,
    /// Number of the replication stream; acknowledgements of older ones do not move progress.
    pub(crate) session: u64,
    /// Messages under way: last index and bytes of each.
    inflight: VecDeque<(u64, usize)>,
    inflight_bytes: usize,
    /// When the follower last answered in this term.
    pub(crate) contact: Duration,
    pub(crate) has_answered: bool,
    /// Newest confirmation round that the follower has echoed.
    pub(crate) acked_round: u64,
    /// Something must be sent even without entries: a heartbeat or a new round.
    pub(crate) must_send: bool,
    /// While a snapshot is on its way: the log behind this index is kept for its receiver.
    pub(crate) pinned: u64,
    /// Entries in one message, at most: fewer after one that could not be read whole.
    pub(crate) max_entries: u64,
    /// When the follower last acknowledged an entry that it had not acknowledged before.
    pub(crate) acknowledged_at: Option<Duration>,
    /// Since when the follower has lacked committed entries without acknowledging any, as of the latest heartbeat.
    pub(crate) behind_since: Option<Duration>,
    /// While probing: the lowest index from which on the logs are known to differ, and how many probes were refused.
    differs_from: Option<u64>,
    refusals: u32,
}

/// Entries that a follower may be sent although it holds them, because a probe went back too far. Where it would be more, another
/// probe looks between.
const MAX_SENT_AGAIN: u64 = 1 << 12;
/// Refused probes after which the next ones skip more terms than the follower's hint says: 1, 3, 7 and so on.
const CAREFUL_PROBES: u32 = 3;

impl Progress {
    /// A follower about which nothing is known; probing begins at the end of the log.
    pub(crate) fn new(incarnation: u128, last: u64, session: u64, now: Duration) -> Self {
        Self {
            incarnation,
            matched: 0,
            next: last + 1,
            flow: Flow::Probe,
            session,
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            contact: now,
            has_answered: false,
            acked_round: 0,
            must_send: true,
            pinned: 0,
            max_entries: u64::MAX,
            acknowledged_at: None,
            behind_since: None,
            differs_from: None,
            refusals: 0,
        }
    }

    /// Whether the follower's disk took an entry within `time`.
    pub(crate) fn has_acknowledged_within(&self, time: Duration, now: Duration) -> bool {
        self.acknowledged_at.is_some_and(|at| now <= at + time)
    }

    pub(crate) fn window_is_full(&self, max_messages: usize, max_bytes: usize) -> bool {
        self.inflight.len() >= max_messages || self.inflight_bytes >= max_bytes
    }

    /// A message with entries up to `last` is under way.
    pub(crate) fn sent(&mut self, last: u64, bytes: usize) {
        self.next = last + 1;
        self.inflight.push_back((last, bytes));
        self.inflight_bytes += bytes;
    }

    /// The follower holds everything up to `matched`, durably.
    pub(crate) fn accepted(&mut self, matched: u64, now: Duration) {
        if matched > self.matched {
            // One large entry does not make all later messages small.
            self.max_entries = self.max_entries.saturating_mul(2);
            (self.acknowledged_at, self.behind_since) = (Some(now), None);
        }
        self.matched = self.matched.max(matched);
        while let Some((_, bytes)) = self.inflight.pop_front_if(|(last, _)| *last <= matched) {
            self.inflight_bytes -= bytes;
        }
        match self.flow {
            Flow::Replicate => self.next = self.next.max(self.matched + 1),
            Flow::Probe => {
                self.refusals = 0;
                match self.differs_from {
                    Some(from) if from > self.matched + MAX_SENT_AGAIN => {
                        self.next = self.matched + (from - self.matched) / 2 + 1;
                        self.must_send = true;
                    }
                    _ => {
                        self.differs_from = None;
                        self.flow = Flow::Replicate;
                        self.next = self.matched + 1;
                    }
                }
            }
            // The snapshot's answer ends this; what has matched meanwhile is not sent again.
            Flow::Snapshot => self.next = self.next.max(self.matched + 1),
        }
    }

    /// A probe was refused, and the logs differ behind `candidate`. Answers how many terms before that one the next probe skips:
    /// without it, two logs with thousands of short terms would take a round trip for each.
    pub(crate) fn refused(&mut self, candidate: u64) -> usize {
        self.differs_from = Some(candidate + 1);
        self.refusals += 1;
        (1 << self.refusals.saturating_sub(CAREFUL_PROBES).min(31)) - 1
    }

    /// Forgets what is under way: of a window that is never full nothing depends on it; nor on the course of a search that
    /// never takes more than a few probes.
    #[cfg(feature = "simulator")]
    pub(crate) fn forget_window(&mut self) {
        self.inflight.clear();
        self.inflight_bytes = 0;
        (self.acknowledged_at, self.behind_since) = (None, None);
        (self.differs_from, self.refusals) = (None, 0);
    }

    /// Starts over at `next` with a new stream: what is under way may be lost, and its answers say nothing any more.
    pub(crate) fn probe(&mut self, next: u64, session: u64) {
        self.flow = Flow::Probe;
        self.session = session;
        self.next = next.max(self.matched + 1);
        self.inflight.clear();
        self.inflight_bytes = 0;
    }
}
