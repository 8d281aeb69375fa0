//! Makes a follower that applies slowly acknowledge new entries only as fast as it applies them.
//!
//! A new leader serves nothing until it has applied its log, so a quorum's backlog is the length of the next failover. The follower still
//! stores every entry at once, and acknowledges whatever is committed, so it delays the writers only if the leader needs it for a quorum.
//!
//! An acknowledgement is only lowered, to one that the follower could have sent. The response to a later heartbeat raises it again. A
//! leader of any version sees a slow disk.

use std::collections::VecDeque;
use std::time::Duration;

/// The backlog that a follower allows itself, at the pace of that much time.
const BACKLOG: Duration = Duration::from_secs(1);
/// A follower that applies each entry this soon after its commit keeps up.
const LAG_MAX: Duration = Duration::from_millis(200);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// A follower that has applied nothing for this long is stuck. Slowing the writers would not help it.
const STUCK_AFTER: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Default)]
pub(super) struct Position {
    pub(super) at: Duration,
    /// The leader has yet to commit an entry of its own, and can commit nothing without its whole inherited log.
    pub(super) is_failing_over: bool,
    pub(super) commit: u64,
    pub(super) applied: u64,
}

struct Sample {
    position: Position,
    /// When the follower began to apply the entries after that position. A slow chunk can take many samples.
    busy_since: Duration,
}

#[derive(Default)]
pub(super) struct Pacing {
    /// Oldest first. Only the first is older than [`BACKLOG`].
    samples: VecDeque<Sample>,
    /// When the follower last applied an entry, or had none to apply.
    progressed: Position,
    /// The highest index that may be acknowledged, as of the latest sample. `None` while there is no limit.
    limit: Option<u64>,
}

impl Pacing {
    /// Returns how much of the durable log up to `matched` the follower acknowledges now.
    pub(super) fn acknowledge(&mut self, matched: u64, now: Position) -> u64 {
        if self.samples.back().is_none_or(|latest| latest.position.at + SAMPLE_INTERVAL <= now.at) {
            self.sample(now);
        }
        let limit = self.limit.filter(|_| !now.is_failing_over);
        limit.map_or(matched, |limit| matched.min(limit.max(now.commit)))
    }

    fn sample(&mut self, now: Position) {
        if now.applied > self.progressed.applied || now.applied >= now.commit {
            self.progressed = now;
        }
        while self.samples.get(1).is_some_and(|second| second.position.at + BACKLOG <= now.at) {
            self.samples.pop_front();
        }
        let is_overdue = |then: Position| then.at + LAG_MAX <= now.at && then.commit > now.applied;
        let is_lagging = self.samples.iter().any(|sample| is_overdue(sample.position));
        let is_stuck = self.progressed.at + STUCK_AFTER <= now.at;
        self.limit = (is_lagging && !is_stuck).then(|| self.limit_at(now)).flatten();
        self.samples.push_back(Sample { position: now, busy_since: self.progressed.at });
    }

    /// Beyond its backlog, a follower still accepts entries at half its pace, so that the writers continue while it catches up.
    fn limit_at(&self, now: Position) -> Option<u64> {
        let oldest = self.samples.front()?;
        let elapsed = now.at - self.samples.back()?.position.at;
        let applied = now.applied.saturating_sub(oldest.position.applied);
        let pace = applied as f64 / (now.at - oldest.busy_since).as_secs_f64();
        let entries_in = |time: Duration| (pace * time.as_secs_f64()) as u64;
        Some((now.applied + entries_in(BACKLOG)).max(now.commit + entries_in(elapsed / 2).max(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A follower whose leader gets 10 entries per millisecond, and keeps at most 1,000 uncommitted.
    #[derive(Default)]
    struct Follower {
        pacing: Pacing,
        now: Position,
        last: u64,
    }

    impl Follower {
        /// Returns the entries that are committed in this time.
        fn run(&mut self, seconds: u64, applied_per_ms: u64, is_needed: bool) -> u64 {
            let before = self.now.commit;
            for _ in 0..seconds * 1000 {
                self.now.at += Duration::from_millis(1);
                self.now.applied = self.now.commit.min(self.now.applied + applied_per_ms);
                self.last = (self.last + 10).min(self.now.commit + 1000);
                let acknowledged = self.pacing.acknowledge(self.last, self.now);
                assert!(acknowledged >= self.now.commit);
                self.now.commit = if is_needed { acknowledged } else { self.last };
            }
            self.now.commit - before
        }

        fn backlog(&self) -> u64 {
            self.last - self.now.applied
        }
    }

    #[test]
    fn a_follower_that_keeps_up_delays_nothing() {
        assert_eq!(Follower::default().run(10, 10, true), 100_000);
    }

    #[test]
    fn a_slow_quorum_gives_the_writers_its_pace_and_its_backlog_stays_short() {
        let mut follower = Follower::default();
        for _ in 0..60 {
            follower.run(1, 1, true);
            assert!(follower.backlog() < 4_000, "{}", follower.backlog());
        }
        assert!(follower.run(10, 1, true) > 9_500);
    }

    #[test]
    fn a_follower_with_a_long_backlog_lets_the_writers_continue_once_it_is_needed() {
        let mut follower = Follower::default();
        follower.run(10, 1, false);
        let backlog = follower.backlog();
        assert!(follower.run(10, 1, true) > 4_000);
        assert!(follower.backlog() < backlog);

        follower.now.is_failing_over = true;
        assert_eq!(follower.pacing.acknowledge(follower.last, follower.now), follower.last);
    }

    #[test]
    fn a_follower_that_is_stuck_stops_delaying_the_writers() {
        let mut follower = Follower::default();
        follower.run(16, 0, true);
        assert_eq!(follower.run(1, 0, true), 10_000);
    }
}
