//! The decisions of a node that has a cluster: stay, or stop serving.

use std::time::Duration;

use d_engine_api::{MemberStatus, NodeStatus};

use super::{Action, Decision, Me, Memory};
use crate::data_dir::cluster_id::{is_founded_after, restored_incarnation};
use crate::data_dir::identity_file::Expected;
use crate::standing::Standing;
use crate::standing::entry::Entry;
use crate::standing::reason::Reason;
use crate::standing::survey::{Other, Survey};

pub(super) fn stay<'a>(
    me: &Me<'_>,
    seen: &'a Survey,
    is_formed: bool,
    memory: &mut Memory,
    now: Duration,
) -> Decision<'a> {
    let own = &me.status;
    let id = own.node;
    let mut warnings = Vec::from_iter(seen.foreign_seeds(me.config, own.cluster).map(|(of, why)| ((of, false), why)));
    // A call alone proves nothing, because a forgotten machine or a mistyped address causes the same. The node stops only on the word
    // of the older cluster's leader, since only a quorum can elect one.
    for older in seen.callers.iter().filter(|it| me.may_yield_to(it.cluster)).filter_map(|it| seen.best_of(it.cluster))
    {
        let theirs = older.status();
        let is_proven = |member: &MemberStatus| has_run(seen, theirs.cluster, member);
        if theirs.is_leader() && shares_members(me, theirs, me.config.raft.election_timeout_max_ms, is_proven) {
            return (second_cluster(me, older), None);
        }
        let warning = if shares_members(me, theirs, 0, is_proven) {
            Some(Reason::MayYield { by: older.cluster_at(), id, ours: own.cluster })
        } else if shares_members(me, theirs, 0, |_| true) {
            Some(Reason::ListedByRestore { by: older.cluster_at(), id })
        } else {
            seen.foreign_claim(me.config, own.cluster, theirs.cluster)
        };
        warnings.extend(warning.map(|why| ((theirs.cluster, true), why)));
    }
    let may_be_removed = is_formed && own.leader.is_none();
    let unchanged = match &memory.standing {
        Standing::Removed(_) if !may_be_removed => Standing::Member,
        out @ (Standing::Removed(_) | Standing::Superseded(_)) => out.clone(),
        _ => Standing::Member,
    };
    if let Some((subject, why)) = warnings.into_iter().find(|(subject, _)| !memory.reported.contains(subject)) {
        memory.reported.push(subject);
        return (unchanged, Some(Action::Warn(why)));
    }
    let Some(leader) = seen.leader_of(own.cluster) else { return (unchanged, None) };
    let confirmed = seen.confirmed.as_ref().filter(|status| status.cluster == own.cluster);
    let theirs = confirmed.unwrap_or(leader.status());
    match me.namesake_in(theirs) {
        Some(successor) if successor.incarnation != 0 && !me.owns(successor) => {
            if memory.note_listing(theirs, successor, now) && confirmed.is_some() {
                return superseded(me, seen, leader, successor, memory.silent_for(now));
            }
        }
        // A deposed leader may not know of this node's addition.
        None if may_be_removed && theirs.term < own.term && confirmed.is_none() => {}
        None if may_be_removed => return (Standing::Removed(Reason::Removed { id, leader: theirs.node }), None),
        _ => {
            memory.listing = None;
            return (Standing::Member, None);
        }
    }
    (unchanged, seen.confirmed.is_none().then_some(Action::ConfirmLeader(leader)))
}

impl Me<'_> {
    /// Whether emptied members of `cluster` may have founded this node's cluster by accident.
    pub(super) fn may_yield_to(&self, cluster: u128) -> bool {
        is_founded_after(self.status.cluster, cluster) && !self.expected.is_some_and(Expected::is_declared)
    }
}

/// The cluster has replaced this node's data directory, for example while its volume was not mounted.
fn superseded<'a>(
    me: &Me<'_>,
    seen: &Survey,
    leader: &Other,
    successor: &MemberStatus,
    silent_for: Duration,
) -> Decision<'a> {
    let id = me.status.node;
    let old = me.status.incarnation;
    let cause = Reason::Superseded { id, old, new: successor.incarnation };
    // If the successor's address leads to this node, the successor cannot be running there.
    let is_here = |it: &Other| it.address == successor.address && it.status().incarnation == old;
    let is_here = matches!(me.entry_in(leader.status()), Entry::Former(_) | Entry::Likely(_))
        && (me.is_in_process || seen.responses.iter().any(is_here));
    if me.config.repair.automatic && is_here {
        let why = Reason::WillSetAside { cause: cause.clone().into() };
        return (Standing::Superseded(why), (silent_for >= me.silence_needed()).then_some(Action::SetAside(cause)));
    }
    let why =
        Reason::MustReplace { cause: cause.into(), id, own: me.config.advertised(), leader: leader.address.clone() };
    (Standing::Superseded(why), None)
}

/// Whether `theirs` lists this node and at least half of our voters as voters at the same addresses, and has not heard from this node
/// for `silent_ms_min`. The others may have returned to it. A smaller overlap means that an address was reused.
fn shares_members(
    me: &Me<'_>,
    theirs: &NodeStatus,
    silent_ms_min: u64,
    counts: impl Fn(&MemberStatus) -> bool,
) -> bool {
    let own = &me.status;
    // A node with another ID may have reused the address on purpose. A looser match would stop running clusters at an upgrade.
    let is_shared = |ours: &&MemberStatus| {
        theirs.members.iter().any(|it| {
            it.address == ours.address
                && (it.node == ours.node || me.derives_id())
                && !it.is_learner()
                && (ours.node != own.node || it.silent_for_ms.is_none_or(|ms| ms >= silent_ms_min))
                && counts(it)
        })
    };
    let voters = || own.members.iter().filter(|member| !member.is_learner());
    me.namesake_in(own).as_ref().is_some_and(is_shared) && 2 * voters().filter(is_shared).count() >= voters().count()
}

/// Whether `member` is known to have run in `cluster`. A restore lists any address without asking the node there, and may be more
/// recent than our cluster, so a restored member counts only once it has connected. The others remember that across restarts, and
/// correct its address if it runs elsewhere.
fn has_run(seen: &Survey, cluster: u128, member: &MemberStatus) -> bool {
    let mut remembered = seen.of(cluster).flat_map(|other| &other.report.member_levels);
    member.incarnation != restored_incarnation(cluster, member.node)
        || member.silent_for_ms.is_some()
        || remembered.any(|known| known.incarnation == member.incarnation)
}

fn second_cluster(me: &Me<'_>, leader: &Other) -> Standing {
    let member = me.entry_in(leader.status()).member();
    let address = member.map_or_else(|| me.config.advertised(), |member| member.address.clone());
    Standing::SecondCluster(Reason::SecondCluster {
        by: leader.cluster_at().into(),
        listed: member.map_or(me.status.node, |member| member.node),
        ours: me.status.cluster,
        replace_at: (!me.config.repair.automatic).then_some(address),
        dir: me.config.node.data_dir.clone(),
    })
}
