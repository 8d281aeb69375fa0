//! Reads that share a round trip: a leader's confirmation rounds, or a follower's read index requests.
//!
//! A round serves only the reads that arrived before it was sent. Several rounds can be in flight, so that on a slow network a read
//! does not wait for a round that cannot serve it.

use std::collections::VecDeque;
use std::time::Duration;

/// The minimum time between two rounds that are in flight together. A network that responds sooner has one round in flight at a
/// time, shared by all reads that arrived during the previous one.
const INTERVAL: Duration = Duration::from_millis(1);
/// Bounds the messages that a node sends to a peer that does not respond.
const MAX_IN_FLIGHT: usize = 256;

/// A round in flight.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Round {
    pub(crate) number: u64,
    /// The sender's commit index at `sent_at`.
    pub(crate) commit: u64,
    pub(crate) sent_at: Duration,
    readers: usize,
}

/// Readers in order of arrival, and the rounds that serve them.
#[derive(Debug, Clone)]
pub(crate) struct Rounds<R> {
    readers: VecDeque<R>,
    in_flight: VecDeque<Round>,
    /// How many of the last readers wait for the next round.
    waiting: usize,
}

impl<R> Default for Rounds<R> {
    fn default() -> Self {
        Self { readers: VecDeque::new(), in_flight: VecDeque::new(), waiting: 0 }
    }
}

impl<R> Rounds<R> {
    /// Adds a reader to the next round.
    pub(crate) fn push(&mut self, reader: R) {
        self.readers.push_back(reader);
        self.waiting += 1;
    }

    pub(crate) fn readers(&self) -> &VecDeque<R> {
        &self.readers
    }

    pub(crate) fn oldest(&self) -> Option<&Round> {
        self.in_flight.front()
    }

    pub(crate) fn newest(&self) -> Option<&Round> {
        self.in_flight.back()
    }

    /// When a round may join those in flight. `None` if none is in flight, or too many are.
    pub(crate) fn next_at(&self) -> Option<Duration> {
        self.newest().filter(|_| self.in_flight.len() < MAX_IN_FLIGHT).map(|round| round.sent_at + INTERVAL)
    }

    /// Like `next_at`, but only if a reader waits for that round.
    pub(crate) fn due_at(&self) -> Option<Duration> {
        self.next_at().filter(|_| self.waiting > 0)
    }

    /// Starts round `number` if a reader waits and a round may start. If so, returns true, and the caller must send it.
    pub(crate) fn start(&mut self, number: u64, commit: u64, now: Duration) -> bool {
        let starts = self.waiting > 0 && (self.in_flight.is_empty() || self.next_at().is_some_and(|at| at <= now));
        if starts {
            let readers = std::mem::take(&mut self.waiting);
            self.in_flight.push_back(Round { number, commit, sent_at: now, readers });
        }
        starts
    }

    /// Removes the oldest reader if its round `has_ended`.
    pub(crate) fn pop(&mut self, has_ended: impl Fn(&Round) -> bool) -> Option<(R, Round)> {
        let oldest = self.in_flight.front_mut().filter(|round| has_ended(round))?;
        oldest.readers -= 1;
        let round = *oldest;
        if round.readers == 0 {
            self.in_flight.pop_front();
        }
        Some((self.readers.pop_front()?, round))
    }

    /// Removes all readers and rounds.
    pub(crate) fn take(&mut self) -> VecDeque<R> {
        std::mem::take(self).readers
    }

    /// Moves the waiting readers into the newest round in flight. That is unsafe, and only a mutant does it.
    pub(crate) fn join_newest(&mut self) {
        if let Some(round) = self.in_flight.back_mut() {
            round.readers += std::mem::take(&mut self.waiting);
        }
    }
}
