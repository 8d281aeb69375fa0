//! Invariants of a replica's state. Builds with debug assertions check them after every input.

use crate::raft::{Raft, RoleState};

impl Raft {
    /// Asserts the relations between fields that every handler must preserve.
    pub(crate) fn check_invariants(&self) {
        let last = self.log.last();
        let persisted = self.writes.persisted_index();
        assert!(self.apply_sent <= self.commit, "only committed entries may be sent to the state machine");
        assert!(
            self.applied <= self.apply_sent,
            "the applied index must not exceed the last index sent to the state machine"
        );
        assert!(self.log.purged().index <= self.commit, "only committed entries may be purged");
        assert!(persisted <= last.index, "the persisted index must not exceed the last log index");
        assert!(
            last.term <= self.term || !self.identity.formed,
            "the term of the last entry must not exceed the current term"
        );
        match &self.role {
            RoleState::Leader(leader) => self.check_leader(leader),
            RoleState::Candidate(_) => {
                assert!(self.voted_for == Some(self.config.node), "a candidate must have voted for itself");
                assert!(self.leader.is_none(), "a candidate must not have a leader");
            }
            RoleState::PreCandidate(_) => assert!(self.leader.is_none(), "a pre-candidate must not have a leader"),
            RoleState::Unformed(_) => {
                assert!(self.commit == 0, "the commit index must be 0 before the cluster is bootstrapped")
            }
            RoleState::Follower => {
                assert!(self.leader != Some(self.config.node), "a follower must not record itself as the leader")
            }
            RoleState::Failed(_) => {}
        }
    }

    fn check_leader(&self, leader: &crate::leader::Leader) {
        let last = self.log.last().index;
        assert!(self.leader == Some(self.config.node), "a leader must record itself as the leader");
        assert!(leader.noop <= last, "a leader's no-op entry must remain in its log");
        let noop_term = self.log.term_at(leader.noop);
        let is_purged = leader.noop < self.log.purged().index;
        assert!(is_purged || noop_term == Some(self.term), "a leader's no-op entry must be from the current term");
        for progress in leader.peers.values() {
            assert!(progress.matched < progress.next, "a peer's match index must be less than its next index");
            assert!(progress.next <= last + 1, "a peer's next index must not exceed the last log index plus 1");
            assert!(progress.acked_round <= leader.round, "a peer must not acknowledge a round that has not started");
        }
    }
}
