//! The decision. It performs no I/O and reads no clock.
//!
//! A node without data derives an `Intent` from its configuration and a `Finding` from the survey, and matches on the pair.

mod explain;
mod finding;
mod intent;
mod join;
mod member;
#[cfg(all(test, feature = "server"))]
mod recorded;
mod start;
#[cfg(all(test, feature = "server"))]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use d_engine_api::{Hello, MemberStatus, NodeStatus, Operation};
use d_engine_raft::NodeId;

use super::entry::{self, Entry};
use super::pending_check::PendingCheck;
use super::reason::Reason;
use super::survey::{Other, Survey};
use super::{Layout, Standing};
use crate::NodeConfig;
use crate::damage::Marker;
use crate::data_dir::identity_file::Expected;
use intent::Intent;
pub(crate) use join::refused;
pub(crate) use start::starts_as_configured;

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
    pub(crate) is_in_process: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Phase {
    Starting { is_durable: bool },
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
    SetAside(Reason),
    Warn(Reason),
}

pub(crate) type Decision<'a> = (Standing, Option<Action<'a>>);

/// What earlier decisions have learned.
#[derive(Default)]
pub(crate) struct Memory {
    standing: Standing,
    /// The cluster that this empty node has found, or 0 if it has found only clusters that it cannot join.
    pub(crate) cluster: Option<u128>,
    /// The clusters that have a claim on this empty node, each with the addresses at which it has responded.
    claims: BTreeMap<u128, BTreeSet<String>>,
    /// The clusters that have called this empty node. Each has the caller's address until it has responded.
    calls: BTreeMap<u128, Option<String>>,
    /// That cluster has listed this node, so its absence is a removal, and not an addition that the next leader has discarded.
    was_member: bool,
    /// The incarnation that a leader lists for this node, and that leader's term and last index when it first did.
    listing: Option<(u128, u64, u64)>,
    /// For how long that incarnation had been silent, and when.
    silence: (Duration, Duration),
    has_requested_check: bool,
    pub(crate) pending_check: Option<PendingCheck>,
    has_checked_seeds: bool,
    /// The clusters that were reported, each with whether it has called.
    reported: Vec<(u128, bool)>,
}

/// Whether a running node's next decision depends on the other nodes. A member that `is_led` surveys only after its start and after
/// a foreign call.
pub(crate) fn must_survey(me: &Me<'_>, callers: &[Hello], is_led: bool, memory: &mut Memory, now: Duration) -> bool {
    let config = me.config;
    match (me.status.cluster, Intent::of(me)) {
        (0, Intent::FoundWithPeers) => {
            let is_awaited = !memory.claims.is_empty() || memory.calls.values().any(Option::is_some);
            config.repair.automatic || !callers.is_empty() || is_awaited
        }
        (0, _) => true,
        _ if !is_led || me.marker.is_some() || memory.standing.is_out() => true,
        _ if callers.iter().any(|caller| me.may_yield_to(caller.cluster)) => true,
        _ if now < Duration::from_millis(config.raft.election_timeout_max_ms) => false,
        _ => config.has_seeds() && !std::mem::replace(&mut memory.has_checked_seeds, true),
    }
}

pub(crate) fn decide<'a>(me: &Me<'_>, seen: &'a Survey, memory: &mut Memory, now: Duration) -> Decision<'a> {
    let is_unlisted = seen
        .leader_of(me.status.cluster)
        .map_or(matches!(memory.standing, Standing::Removed(_)), |leader| me.namesake_in(leader.status()).is_none());
    let decision = match me.phase {
        Phase::Starting { is_durable } => start::decide(me, seen, is_durable),
        Phase::Running { .. } if me.status.cluster == 0 => join::decide(me, seen, memory, now),
        Phase::Running { .. } if me.marker.is_some() && !is_unlisted => {
            join::rejoin(me, seen, me.status.cluster, memory, now)
        }
        Phase::Running { is_formed, .. } => member::stay(me, seen, is_formed, memory, now),
    };
    memory.standing.clone_from(&decision.0);
    decision
}

impl Me<'_> {
    fn entry_in<'a>(&self, theirs: &'a NodeStatus) -> Entry<'a> {
        Entry::of(self.config, self.status.incarnation, theirs)
    }

    fn claimed_by<'a>(&self, seen: &'a Survey, cluster: u128) -> Option<&'a MemberStatus> {
        seen.claim(self.config, self.status.incarnation, cluster)
    }

    fn namesake_in<'a>(&self, own_cluster: &'a NodeStatus) -> Option<&'a MemberStatus> {
        entry::with_id(own_cluster, self.config.presumed_id())
    }

    fn owns(&self, member: &MemberStatus) -> bool {
        entry::has_directory(member, self.status.incarnation)
    }

    fn derives_id(&self) -> bool {
        self.config.given_id().is_none()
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
