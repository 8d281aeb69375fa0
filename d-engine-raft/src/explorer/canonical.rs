//! Canonicalises a node's state, so that states that behave alike are equal, and renumbers nodes for symmetry
//! reduction.
//!
//! Nothing that is discarded here can affect the node's behaviour in a search. README.md gives the reason for each
//! field.

use d_engine_core::{HardState, Identity};

use super::NOW;
use crate::election::Ballot;
use crate::raft::{Raft, RoleState};
use crate::writes::OnceDurable;
use crate::{Body, Message, NodeId};

/// The incarnation of a node. In a search, each node has only one.
pub(super) fn incarnation(node: NodeId) -> u128 {
    u128::from(node) << 64
}

/// A permutation of the node ids.
#[derive(Debug, Clone)]
pub(super) struct Numbering(Vec<NodeId>);

impl Numbering {
    /// Every permutation of `count` nodes. The first is the identity.
    pub(super) fn all(count: u64) -> Vec<Self> {
        let mut all = vec![vec![]];
        for _ in 0..count {
            let longer = |begin: &Vec<NodeId>| {
                let left = (1..=count).filter(|node| !begin.contains(node)).collect::<Vec<_>>();
                left.into_iter().map(|node| [&begin[..], &[node]].concat()).collect::<Vec<_>>()
            };
            all = all.iter().flat_map(longer).collect();
        }
        all.into_iter().map(Self).collect()
    }

    pub(super) fn of(&self, node: NodeId) -> NodeId {
        self.0[node as usize - 1]
    }

    fn directory(&self, directory: u128) -> u128 {
        incarnation(self.of((directory >> 64) as NodeId))
    }

    pub(super) fn hard_state(&self, state: HardState) -> HardState {
        let identity = state.identity.map(|identity| self.identity(identity));
        HardState::new(state.term, state.voted_for.map(|node| self.of(node)), identity)
    }

    fn identity(&self, identity: Identity) -> Identity {
        Identity::unformed(self.of(identity.node), self.directory(identity.incarnation)).form(identity.cluster)
    }

    pub(super) fn message(&self, message: &mut Message) {
        message.incarnation = self.directory(message.incarnation);
        if let Body::Append(append) = &mut message.body {
            append.receiver = self.directory(append.receiver);
        }
    }

    fn ballot(&self, ballot: &mut Ballot) {
        for side in [&mut ballot.granted, &mut ballot.refused] {
            *side = side.iter().map(|node| self.of(*node)).collect();
        }
    }
}

impl Raft {
    /// Clears times, counters and state that matters only to inputs that a search never generates.
    pub(super) fn forget(&mut self) -> u64 {
        (self.now, self.election_at, self.heard_at) = (NOW, NOW, None);
        (self.pre_vote_round, self.verified, self.leader_session) = (0, 0, 0);
        self.end_elections();
        self.rng = fastrand::Rng::with_seed(0);
        self.bad_messages = Default::default();
        self.announced_commit = 0;
        self.log.forget_sizes();
        if let Some(doubt) = &mut self.doubt {
            doubt.forget_requests();
        }
        if self.writes.is_settled() && matches!(self.role, RoleState::Follower | RoleState::PreCandidate(_)) {
            (self.leader, self.held_acknowledgement) = (None, None);
            (self.commit, self.applied, self.apply_sent) = (0, 0, 0);
            self.echoed_round = 0;
            self.log.forget_applied();
        }
        if !matches!(self.role, RoleState::Leader(_)) {
            self.sessions = 0;
        }
        match &mut self.role {
            RoleState::Leader(leader) => {
                leader.heartbeat_at = NOW;
                leader.announce_at = None;
                leader.disk_lag = Default::default();
                if let Some(transfer) = &mut leader.transfer {
                    transfer.forget_times(self.config.election_timeout_max);
                }
                // A search has no lease reads.
                leader.lease = Default::default();
                for progress in leader.peers.values_mut() {
                    (progress.contact, progress.has_answered) = (NOW, false);
                    progress.needs_lineage = false;
                    progress.commit_sent = 0;
                    progress.forget_window();
                }
            }
            RoleState::PreCandidate(_) => self.role = RoleState::Follower,
            _ => {}
        }
        self.writes.number_from_zero()
    }

    /// Applies a permutation to the node ids in this state.
    pub(super) fn renumber(&mut self, names: &Numbering) {
        self.config.node = names.of(self.config.node);
        self.identity = names.identity(self.identity);
        self.voted_for = self.voted_for.map(|node| names.of(node));
        self.leader = self.leader.map(|node| names.of(node));
        if let Some(doubt) = &mut self.doubt {
            doubt.renumber(|node| names.of(node));
        }
        match &mut self.role {
            RoleState::Candidate(ballot) | RoleState::PreCandidate(ballot) => names.ballot(ballot),
            RoleState::Leader(leader) => {
                if let Some(transfer) = &mut leader.transfer {
                    transfer.to = names.of(transfer.to);
                }
                let peers = std::mem::take(&mut leader.peers).into_iter();
                leader.peers = peers
                    .map(|(node, mut progress)| {
                        progress.incarnation = names.directory(progress.incarnation);
                        (names.of(node), progress)
                    })
                    .collect();
            }
            RoleState::Follower | RoleState::Failed(_) | RoleState::Unformed(_) => {}
        }
        self.writes.for_each_held(|held| {
            if let OnceDurable::Send { to, message } = held {
                *to = names.of(*to);
                names.message(message);
            }
        });
        self.writes.sort_held();
    }
}
