//! The status of a replica.

use std::time::Duration;

use d_engine_core::{Identity, LogId, Membership};

use crate::progress::Flow;
use crate::raft::{Raft, RoleState};
use crate::{Lineage, NodeId, Witness};

/// A replica's current role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Belongs to no cluster yet.
    Unformed,
    /// Follows a leader, or waits for one.
    Follower,
    /// Runs a pre-vote to learn whether it could win, without incrementing its term (§9.6).
    PreCandidate,
    /// Requests votes.
    Candidate,
    /// Is the leader.
    Leader,
    /// Has stopped participating until a restart, because its storage failed or its log cannot be trusted.
    Failed,
}

/// A snapshot of a replica's consensus state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// This node.
    pub node: NodeId,
    /// Its identity.
    pub identity: Identity,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: u64,
    /// The leader it knows of.
    pub leader: Option<NodeId>,
    /// The highest index known to be committed.
    pub commit: u64,
    /// Highest index that is committed in the cluster, as far as this replica has heard. It may lack the entries.
    pub cluster_commit: u64,
    /// Highest index applied.
    pub applied: u64,
    /// The highest index that is locally durable.
    pub persisted: u64,
    /// Last entry of the log.
    pub last: LogId,
    /// Purge boundary of the log.
    pub purged: LogId,
    /// The newest configuration in the log.
    pub membership: Membership,
    /// The index of that configuration, or 0 if there is none.
    pub membership_index: u64,
    /// The followers, if this node is the leader.
    pub peers: Vec<PeerStatus>,
    /// When this leader's lease expires, on this node's clock. `None` if there is no lease.
    pub lease_until: Option<Duration>,
    /// The reason, if the node is not participating.
    pub failure: Option<String>,
    /// The reason, while writes are waiting for space.
    pub full: Option<String>,
    /// Since when the disk has had writes to perform without completing one, on this node's clock; `None` if it is idle.
    pub disk_busy_since: Option<Duration>,
    /// Messages that were dropped, by kind.
    pub bad_messages: BadMessages,
    /// The founders that have not yet reported that they are empty, while this node is unformed.
    pub waiting_for: Vec<NodeId>,
    /// Set while the log is [in doubt](crate::Input::LogInDoubt).
    pub doubt: Option<DoubtStatus>,
    /// The committed history, to be [passed to the next run](crate::Input::RecordedLineage).
    pub lineage: Option<Lineage>,
}

impl Status {
    /// Whether a snapshot from `leader` in `term` must wait for a heartbeat. The snapshot would replace this replica's history, which
    /// the replica compares with the leader's when it first hears from it.
    pub fn must_hear_from(&self, leader: NodeId, term: u64) -> bool {
        self.last.index > 0 && (self.term < term || self.term == term && self.leader != Some(leader))
    }
}

/// The progress of a node whose log is in doubt.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DoubtStatus {
    /// The cause is that the data directory is [a copy](crate::Input::Copy).
    pub is_copy: bool,
    /// The nodes that have not reported their last entry. A leader can end the doubt without them.
    pub waiting_for: Vec<NodeId>,
    /// Every node whose report is required. The runtime must connect to them even if they are not in the membership.
    pub witnesses: Vec<Witness>,
    /// A node that cannot campaign, but has entries that every candidate lacks. They may have been acknowledged, so only
    /// an operator can end the wait.
    pub stranded_on: Option<NodeId>,
}

/// Counts of dropped messages since startup, by reason. Some are normal, such as stale responses and messages from
/// members that this node's configuration does not include yet. The others indicate a faulty peer or network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct BadMessages {
    /// Messages for another Raft group.
    pub other_group: u64,
    /// Messages with values that no correct sender reaches, responses to requests never sent, and messages from this
    /// node.
    pub impossible: u64,
    /// Messages whose entries are not contiguous, have future terms, or cannot be decoded.
    pub malformed: u64,
    /// Messages from incarnations that are not in the configuration.
    pub stranger: u64,
    /// Entries from a second leader in the same term. Either election safety was violated, or a peer is faulty.
    pub rival_leader: u64,
    /// Responses from another term, round, replication session or run, and outdated leadership transfers.
    pub stale: u64,
    /// Messages for cluster members that arrived while this node was unformed.
    pub unformed: u64,
}

impl BadMessages {
    pub(crate) fn count(&mut self, why: Bad) {
        let count = match why {
            Bad::OtherGroup => &mut self.other_group,
            Bad::Impossible => &mut self.impossible,
            Bad::Malformed => &mut self.malformed,
            Bad::Stranger => &mut self.stranger,
            Bad::RivalLeader => &mut self.rival_leader,
            Bad::Stale => &mut self.stale,
            Bad::Unformed => &mut self.unformed,
        };
        *count += 1;
    }
}

/// Why a message is dropped; see [`BadMessages`].
#[derive(Debug, Clone, Copy)]
pub(crate) enum Bad {
    OtherGroup,
    Impossible,
    Malformed,
    Stranger,
    RivalLeader,
    Stale,
    Unformed,
}

/// A leader's view of one follower.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The follower.
    pub node: NodeId,
    /// The highest index known to be durably replicated on the follower.
    pub matched: u64,
    /// Whether the leader pipelines entries to it, instead of probing or sending a snapshot.
    pub replicating: bool,
    /// The time since its last response, or `None` if it has not responded in this term.
    pub silent_for: Option<Duration>,
    /// How long it has lacked committed entries without storing any of them; zero while it keeps up.
    pub stalled_for: Duration,
}

/// `node 3`, or `nodes 1 and 3`.
fn nodes(nodes: &[NodeId]) -> String {
    let mut sorted: Vec<_> = nodes.iter().map(u64::to_string).collect();
    sorted.sort();
    match sorted.split_last() {
        Some((last, [])) => format!("node {last}"),
        Some((last, others)) => format!("nodes {} and {last}", others.join(", ")),
        None => "no nodes".into(),
    }
}

impl Raft {
    /// The replica's current status.
    pub fn status(&self, now: Duration) -> Status {
        let membership = self.newest_membership();
        Status {
            node: self.config.node,
            identity: self.identity,
            role: self.role(),
            term: self.term,
            leader: self.leader,
            commit: self.commit,
            cluster_commit: self.commit.max(self.announced_commit),
            applied: self.applied,
            persisted: self.writes.persisted_index(),
            last: self.log.last(),
            purged: self.log.purged(),
            membership: membership.map(|(_, membership)| membership.clone()).unwrap_or_default(),
            membership_index: membership.map_or(0, |(index, _)| index),
            peers: self.peer_status(now),
            lease_until: self.lease_until(),
            failure: self.failure(),
            full: self.full.clone(),
            disk_busy_since: self.writes.busy_since(),
            bad_messages: self.bad_messages,
            waiting_for: self.waiting_for(),
            doubt: self.doubt_status(),
            lineage: self.lineage_to_record(),
        }
    }

    /// Random id of this data directory.
    pub fn incarnation(&self) -> u128 {
        self.identity.incarnation
    }

    /// The term, role and leader. A change to any of them is reported immediately.
    pub(crate) fn leadership(&self) -> (u64, Role, Option<NodeId>) {
        (self.term, self.role(), self.leader)
    }

    fn failure(&self) -> Option<String> {
        match &self.role {
            RoleState::Failed(why) => Some(why.clone()),
            RoleState::Unformed(formation) if !formation.refused_by.is_empty() => Some(format!(
                "this node's data directory is empty, but according to {}, the cluster was already formed without it. \
                 If this node is a member that lost its data, it must be replaced before it can rejoin, which requires a \
                 quorum of the existing voters",
                nodes(&formation.refused_by)
            )),
            _ => None,
        }
    }

    fn peer_status(&self, now: Duration) -> Vec<PeerStatus> {
        let RoleState::Leader(leader) = &self.role else { return Vec::new() };
        let peer = |(node, progress): (&NodeId, &crate::progress::Progress)| PeerStatus {
            node: *node,
            matched: progress.matched,
            replicating: progress.flow == Flow::Replicate,
            silent_for: progress.has_answered.then(|| now.saturating_sub(progress.contact)),
            stalled_for: progress.behind_since.map_or(Duration::ZERO, |since| now.saturating_sub(since)),
        };
        leader.peers.iter().map(peer).collect()
    }
}
