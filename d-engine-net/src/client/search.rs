//! Chooses the node that a call tries next, and the backoff before it.

use std::time::Duration;

use crate::api::{ClientError, LeaderHint};

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The attempts of one call so far.
#[derive(Default)]
pub(super) struct Search {
    attempts: usize,
    hints: usize,
    followed_hint: bool,
    /// The named leader cannot be reached from here: the next node may forward the request to it.
    pub(super) may_forward: bool,
}

pub(super) struct Step {
    pub(super) next: Next,
    pub(super) pause: Duration,
}

pub(super) enum Next {
    Same,
    Rotate,
    Leader(LeaderHint),
}

impl Search {
    pub(super) fn new(may_forward: bool) -> Self {
        Self { may_forward, ..Self::default() }
    }

    /// What to try after `error`.
    pub(super) fn next_step(&mut self, error: &ClientError, endpoints: usize) -> Step {
        self.attempts += 1;
        let followed_hint = std::mem::take(&mut self.followed_hint);
        match error {
            ClientError::NotLeader { leader: Some(hint) } if !hint.address.is_empty() => {
                self.followed_hint = true;
                self.hints += 1;
                // After two hints the nodes disagree about the leader, as they do during an election.
                let pause = if self.hints <= 2 { Duration::ZERO } else { self.pause() };
                Step { next: Next::Leader(hint.clone()), pause }
            }
            ClientError::Busy => Step { next: Next::Same, pause: self.pause() },
            ClientError::Unavailable { .. } => {
                self.may_forward |= followed_hint;
                let pause = if self.attempts < endpoints { Duration::ZERO } else { self.pause() };
                Step { next: Next::Rotate, pause }
            }
            _ => Step { next: Next::Rotate, pause: self.pause() },
        }
    }

    /// The pause doubles after each attempt, and is random, so that many callers do not retry together.
    fn pause(&self) -> Duration {
        let doublings = u32::try_from(self.attempts).unwrap_or(u32::MAX).min(6);
        let longest = (PAUSE_MIN * 2_u32.pow(doublings)).min(PAUSE_MAX);
        longest.mul_f64(0.5 + fastrand::f64() / 2.0)
    }
}
