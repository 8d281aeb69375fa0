//! The decision. It performs no I/O and reads no clock.

mod empty;
mod member;
#[cfg(all(test, feature = "server"))]
mod recorded;
#[cfg(all(test, feature = "server"))]
mod tests;

use std::time::Duration;

use d_engine_api::{MemberStatus, NodeStatus, Operation};
use d_engine_raft::NodeId;

use super::survey::{Other, Survey, is_own_address};
use super::{Layout, Standing};
use crate::NodeConfig;
use crate::damage::Marker;
use crate::data_dir::identity_file::Expected;
pub(crate) use empty::refused;

/// For how many minimum election timeouts an incarnation must have been silent before it is replaced.
const SILENT_TIMEOUTS: u32 = 10;

/// What a node knows about itself.
pub(crate) struct Me<'a> {
    pub(crate) config: &'a NodeConfig,
    pub(crate) layout: &'a Layout,
    pub(crate) expected: Option<&'a Expected>,
    /// Present if the node is known to have had an earlier data directory.
    pub(crate) marker: Option<&'a Marker>,
    /// Before the start, it has only the stored incarnation, or 0.
    pub(crate) status: NodeStatus,
    pub(crate) phase: Phase,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Phase {
    Starting { is_durable: bool, has_listened: bool },
    Running { is_formed: bool, is_membership_committed: bool, has_state: bool },
}

pub(crate) enum Action<'a> {
    /// Listen for callers before the start.
    Listen,
    /// Start with this ID, for this reason. With an address to join, the node founds no cluster.
    Start {
        id: (NodeId, &'static str),
        join: Option<String>,
    },
    Operate(&'a Other, Operation),
    ConfirmLeader(&'a Other),
    RequestCheck,
    Record(Marker),
    FinishRejoin,
    /// Stop, so that the next start sets the stores aside for this reason.
    SetAside(String),
    Warn(String),
}

pub(crate) type Decision<'a> = (Standing, Option<Action<'a>>);

/// What earlier decisions have learned.
#[derive(Default)]
pub(crate) struct Memory {
    standing: Standing,
    /// The cluster that this empty node has found.
    pub(crate) cluster: Option<u128>,
    /// That cluster has listed this node, so its absence is a removal, and not an addition that the next leader has discarded.
    was_member: bool,
    /// The incarnation that a leader lists for this node, and that leader's term and last index when it first did.
    listing: Option<(u128, u64, u64)>,
    /// For how long that incarnation had been silent, and when.
    silence: (Duration, Duration),
    has_requested_check: bool,
    /// The clusters that were reported, each with whether it has called.
    reported: Vec<(u128, bool)>,
}

pub(crate) fn decide<'a>(me: &Me<'_>, seen: &'a Survey, memory: &mut Memory, now: Duration) -> Decision<'a> {
    let is_unlisted = seen
        .leader_of(me.status.cluster)
        .map_or(matches!(memory.standing, Standing::Removed(_)), |leader| me.namesake_in(leader.status()).is_none());
    let decision = match me.phase {
        Phase::Starting { is_durable, has_listened } => empty::start(me, seen, memory, is_durable, has_listened),
        Phase::Running { .. } if me.status.cluster == 0 => empty::join(me, seen, memory, now),
        Phase::Running { .. } if me.marker.is_some() && !is_unlisted => {
            empty::rejoin(me, seen, me.status.cluster, memory, now)
        }
        Phase::Running { is_formed, .. } => member::stay(me, seen, is_formed, memory, now),
    };
    memory.standing.clone_from(&decision.0);
    decision
}

impl Me<'_> {
    /// Returns the member of any cluster that has this node's data directory, or else its address.
    fn entry_in<'a>(&self, theirs: &'a NodeStatus) -> Option<&'a MemberStatus> {
        let is_here = |member: &&MemberStatus| match self.layout {
            Layout::Seeds(_) => self.config.advertises(&member.address),
            _ => member.node == self.config.node.id && is_own_address(self.config, &member.address),
        };
        theirs.members.iter().find(|member| self.owns(member)).or_else(|| theirs.members.iter().find(is_here))
    }

    /// Returns the member with this node's ID, which is meaningful only within the node's own cluster.
    fn namesake_in<'a>(&self, theirs: &'a NodeStatus) -> Option<&'a MemberStatus> {
        theirs.members.iter().find(|member| member.node == self.config.presumed_id())
    }

    /// Some released versions report the incarnation 0 for every member.
    fn owns(&self, member: &MemberStatus) -> bool {
        member.incarnation != 0 && member.incarnation == self.status.incarnation
    }

    fn silence_needed(&self) -> Duration {
        Duration::from_millis(self.config.raft.election_timeout_min_ms).saturating_mul(SILENT_TIMEOUTS)
    }
}

impl Memory {
    /// Records that `leader` lists `member`, which it does before the change has committed. Returns whether it has.
    fn note_listing(&mut self, leader: &NodeStatus, member: &MemberStatus, now: Duration) -> bool {
        let known = self.listing.filter(|(incarnation, ..)| *incarnation == member.incarnation);
        let last = known.filter(|(_, term, _)| *term == leader.term).map_or(leader.last, |(.., last)| last);
        self.listing = Some((member.incarnation, leader.term, last));
        // A new leader has not heard from the member at all, so the silence continues from the last leader's figure.
        if member.silent_for_ms.is_some() || known.is_none() {
            self.silence = (Duration::from_millis(member.silent_for_ms.unwrap_or(0)), now);
        }
        leader.commit >= last
    }

    fn silent_for(&self, now: Duration) -> Duration {
        self.silence.0.saturating_add(now.saturating_sub(self.silence.1))
    }
}
