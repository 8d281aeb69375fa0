//! Decides whether a node is close enough to the leader to complete a quorum without delaying writes.
//!
//! Lag is measured in time, because a number of entries says nothing: 10,000 take milliseconds under heavy load, and a few can
//! stand for a whole snapshot. As for a new server (§4.2.1), each round ends when the node has applied what was committed at its
//! start. One short round makes the node caught up, and only a much longer one undoes that, so that load does not make readiness flap.

use std::time::Duration;

use d_engine_raft::Status;

/// A round is short if it takes at most this fraction of the stall limit: 1 s by default.
const SHORT_DIVISOR: u32 = 4;

#[derive(Debug)]
pub(super) struct CatchUp {
    /// `None` while the node has applied everything, or knows no leader.
    round: Option<Round>,
    /// The current round does not end before this index.
    floor: u64,
    is_caught_up: bool,
}

#[derive(Debug)]
struct Round {
    end: u64,
    since: Duration,
}

impl CatchUp {
    /// The first round covers the stored log. If all nodes have restarted, none knows yet how much of it is committed.
    pub(super) fn new(status: &Status) -> Self {
        Self { round: None, floor: status.last.index, is_caught_up: false }
    }

    /// The node has accepted a snapshot that ends at `index`.
    pub(super) fn note_snapshot(&mut self, index: u64) {
        (self.floor, self.is_caught_up) = (self.floor.max(index), false);
    }

    /// Returns how many entries the node has yet to apply, or `None` if it has caught up or knows no leader.
    pub(super) fn check(&mut self, status: &Status, applied: u64, now: Duration, stall_limit: Duration) -> Option<u64> {
        if status.leader.is_none() {
            // The next leader may be far ahead.
            (self.round, self.is_caught_up) = (None, false);
            return None;
        }
        // The leader may have truncated the stored log.
        let known = status.last.index.max(status.cluster_commit);
        let round = self.round.get_or_insert(Round { end: status.cluster_commit, since: now });
        let (end, took) = (round.end.max(self.floor.min(known)), now.saturating_sub(round.since));
        if applied >= end {
            self.is_caught_up |= applied >= status.cluster_commit || took <= stall_limit / SHORT_DIVISOR;
            self.floor = 0;
            self.round = (applied < status.cluster_commit).then_some(Round { end: status.cluster_commit, since: now });
        } else if took > stall_limit {
            self.is_caught_up = false;
        }
        (!self.is_caught_up).then(|| end.max(status.cluster_commit).saturating_sub(applied))
    }
}

#[cfg(test)]
mod tests {
    use d_engine_raft::{Boot, Config, Raft, Restored};

    use super::*;

    /// A follower, and the state of its catching up.
    struct Follower(Status, CatchUp);

    impl Follower {
        fn restarted(last: u64) -> Self {
            let (boot, zero) = (Boot { seed: 1, incarnation: 1, cluster: 1 }, Duration::ZERO);
            let mut status = Raft::new(Config::new(1, ""), Restored::default(), boot, zero).unwrap().status(zero);
            (status.leader, status.last.index) = (Some(2), last);
            let catch_up = CatchUp::new(&status);
            Self(status, catch_up)
        }

        fn behind(&mut self, now_ms: u64, committed: u64, applied: u64) -> Option<u64> {
            self.0.cluster_commit = committed;
            self.1.check(&self.0, applied, Duration::from_millis(now_ms), Duration::from_secs(4))
        }
    }

    #[test]
    fn a_restarted_node_has_caught_up_after_one_short_round() {
        let mut node = Follower::restarted(5);
        assert_eq!(node.behind(0, 20, 5), Some(15));
        assert_eq!(node.behind(9_000, 900, 20), Some(880), "the snapshot is installed, but the leader has moved on");
        assert_eq!(node.behind(10_500, 1_050, 900), Some(150));
        assert_eq!(node.behind(11_000, 1_100, 1_050), None);
    }

    #[test]
    fn heavy_load_does_not_make_a_node_fall_behind_but_a_long_round_does() {
        let mut node = Follower::restarted(0);
        assert_eq!(node.behind(0, 0, 0), None);
        for ms in (60_000..90_000).step_by(50) {
            assert_eq!(node.behind(ms, ms * 500, (ms - 3_000) * 500), None, "3 s behind at {ms} ms");
        }
        assert!(node.behind(95_000, 95_000 * 500, 86_950 * 500).is_some());
    }

    #[test]
    fn a_snapshot_or_an_election_makes_a_node_prove_again_that_it_keeps_up() {
        let mut node = Follower::restarted(0);
        assert_eq!(node.behind(0, 5, 5), None);
        node.1.note_snapshot(9);
        assert_eq!([5, 9].map(|applied| node.behind(10, 9, applied)), [Some(4), None]);
        node.0.leader = None;
        node.behind(20, 9, 9);
        node.0.leader = Some(3);
        assert_eq!([9, 50].map(|applied| node.behind(30, 50, applied)), [Some(41), None]);
    }

    #[test]
    fn the_stored_log_must_be_applied_or_truncated() {
        let mut node = Follower::restarted(100);
        assert_eq!(node.behind(0, 10, 10), Some(90), "the new leader has committed nothing yet");
        node.0.last.index = 60;
        assert_eq!(node.behind(10, 60, 60), None);
    }
}
