//! Detects a node that is running but not making progress.
//!
//! The cause is reported in the node's status, from which readiness, `status`, `doctor`, the web UI and the metrics all derive. A
//! slow node is not stalled: any progress restarts the clock.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::time::Duration;

use d_engine_core::LogId;
use d_engine_raft::{Body, Message, NodeId, Status};

use super::remote_results::message;
use crate::view::Stall;

/// Between two probes of the leader.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct StallDetector {
    /// How long a node may go without progress.
    limit: Duration,
    /// The applied index, and since when it has been behind the commit index without advancing.
    behind: Option<(u64, Duration)>,
    /// Distinguishes probes from the consensus core's pre-votes.
    nonce: u64,
    /// The leader that is being probed, and how many probes in a row it has not answered.
    probed: (Option<NodeId>, u32),
    /// The responses are queued behind a large message from that leader.
    is_receiving: bool,
    next_probe: Duration,
}

impl StallDetector {
    pub(super) fn new(limit: Duration) -> Self {
        let nonce = RandomState::new().build_hasher().finish();
        Self { limit, behind: None, nonce, probed: (None, 0), is_receiving: false, next_probe: Duration::ZERO }
    }

    /// Returns why the node is not making progress, if it is not.
    pub(super) fn check(&mut self, status: &Status, applied: u64, now: Duration) -> Option<Stall> {
        let since = self.behind.filter(|(index, _)| *index == applied).map_or(now, |(_, since)| since);
        self.behind = (status.cluster_commit > applied).then_some((applied, since));
        let is_stuck = self.behind.is_some() && now >= since + self.limit;
        let disk_busy_for = status.disk_busy_since.map_or(Duration::ZERO, |since| now.saturating_sub(since));
        let (leader, unanswered) = self.probed;
        if status.failure.is_some() || status.full.is_some() {
            // The status already has a more precise cause.
            self.behind = None;
            None
        } else if is_stuck && status.commit.min(status.persisted) > applied {
            Some(Stall::StateMachine)
        } else if is_stuck && disk_busy_for >= self.limit / 2 || disk_busy_for >= self.limit * 2 {
            // Without other members that are ahead, the disk gets more time: one write can take several fsyncs.
            Some(Stall::Disk)
        } else if leader == status.leader && PROBE_INTERVAL * unanswered > self.limit {
            leader
                .map(|leader| if self.is_receiving { Stall::Replication } else { Stall::LeaderUnreachable { leader } })
        } else {
            (is_stuck && status.leader.is_some()).then_some(Stall::Replication)
        }
    }

    /// Probes the leader if it is time. Heartbeats show only that messages arrive from the leader, not that they reach it.
    ///
    /// The probe is a pre-vote for term 0, which a node of any version rejects at once, without changing its state.
    pub(super) fn maybe_probe(&mut self, status: &Status, now: Duration, sends: &mut Vec<(NodeId, Message)>) {
        let leader = status.leader.filter(|leader| *leader != status.node);
        if self.probed.0 != leader {
            (self.probed, self.is_receiving) = ((leader, 0), false);
        }
        if let Some(leader) = leader.filter(|_| now >= self.next_probe) {
            self.next_probe = now + PROBE_INTERVAL;
            self.probed.1 = self.probed.1.saturating_add(1);
            let body = Body::PreVote { next_term: 0, round: self.nonce, last: LogId::default() };
            sends.push((leader, message(status, body)));
        }
    }

    /// Whether a message is the response to a probe.
    pub(super) fn is_response(&self, message: &Message) -> bool {
        matches!(message.body, Body::PreVoteReply { round, .. } if round == self.nonce)
    }

    /// A response to a probe has arrived.
    pub(super) fn responded(&mut self, from: NodeId) {
        if self.probed.0 == Some(from) {
            (self.probed.1, self.is_receiving) = (0, false);
        }
    }

    /// Part of a large message has arrived.
    pub(super) fn receiving(&mut self, from: NodeId) {
        self.is_receiving |= self.probed.0 == Some(from);
    }
}

#[cfg(test)]
mod tests {
    use d_engine_raft::{Boot, Config, Raft, Restored};

    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// A follower of node 2 that knows of 10 committed entries and has stored `persisted` of them.
    fn follower(persisted: u64) -> Status {
        let boot = Boot { seed: 1, incarnation: 1, cluster: 1 };
        let mut status =
            Raft::new(Config::new(1, ""), Restored::default(), boot, seconds(0)).unwrap().status(seconds(0));
        (status.leader, status.cluster_commit, status.commit, status.persisted) = (Some(2), 10, persisted, persisted);
        status.disk_busy_since = None;
        status
    }

    #[test]
    fn a_node_that_applies_nothing_is_stalled_and_names_the_cause() {
        let mut busy = follower(5);
        busy.disk_busy_since = Some(seconds(100));
        for (status, stall) in
            [(follower(10), Stall::StateMachine), (busy, Stall::Disk), (follower(5), Stall::Replication)]
        {
            let mut detector = StallDetector::new(seconds(4));
            assert_eq!([100, 103, 104].map(|now| detector.check(&status, 5, seconds(now))), [None, None, Some(stall)]);
            assert_eq!(detector.check(&status, 6, seconds(105)), None, "any progress ends the stall");
        }
    }

    #[test]
    fn a_slow_node_and_an_idle_node_are_not_stalled() {
        let mut detector = StallDetector::new(seconds(4));
        for applied in 0..10 {
            let mut status = follower(applied);
            status.disk_busy_since = Some(seconds(applied * 3));
            assert_eq!([0, 3].map(|after| detector.check(&status, applied, seconds(applied * 3 + after))), [None; 2]);
        }
        assert_eq!([30, 1_000].map(|now| detector.check(&follower(10), 10, seconds(now))), [None; 2]);
    }

    #[test]
    fn a_disk_that_completes_nothing_is_stalled_even_if_nothing_commits() {
        let mut status = follower(10);
        status.disk_busy_since = Some(seconds(0));
        let mut detector = StallDetector::new(seconds(4));
        assert_eq!([7, 8].map(|now| detector.check(&status, 10, seconds(now))), [None, Some(Stall::Disk)]);
    }

    #[test]
    fn a_follower_whose_probes_get_no_response_cannot_reach_the_leader() {
        let (mut detector, status) = (StallDetector::new(seconds(4)), follower(10));
        let check = |detector: &mut StallDetector, now| {
            detector.maybe_probe(&status, seconds(now), &mut Vec::new());
            detector.check(&status, 10, seconds(now))
        };
        assert_eq!([0, 60, 61, 62].map(|now| check(&mut detector, now)), [None; 4], "a pause is only one probe");
        assert_eq!(check(&mut detector, 63), Some(Stall::LeaderUnreachable { leader: 2 }));
        detector.receiving(2);
        assert_eq!(check(&mut detector, 63), Some(Stall::Replication), "the responses are queued behind entries");
        detector.responded(2);
        assert_eq!(check(&mut detector, 64), None);
    }
}
