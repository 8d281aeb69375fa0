//! Collects the facts for the reasons of a node without data.

use d_engine_api::{Hello, MemberStatus};

use super::{Me, Memory};
use crate::file_names::REPAIR;
use crate::standing::reason::{ClusterAt, Reason};
use crate::standing::survey::{Other, Survey};
use crate::standing::{Layout, Standing};

pub(super) fn cannot_join(me: &Me<'_>, cause: Reason) -> Reason {
    let id = me.status.node;
    match me.layout {
        Layout::Join(address) => Reason::CannotJoinThrough { id, address: address.clone(), cause: cause.into() },
        Layout::Peers(_) | Layout::Seeds(_) => Reason::CannotJoin { id, cause: cause.into() },
    }
}

pub(super) fn will_rejoin(me: &Me<'_>, but: Reason) -> Standing {
    Standing::Rejoining(Reason::WillRejoin { id: me.status.node, but: but.into() })
}

pub(super) fn missing_seeds(me: &Me<'_>, seen: &Survey) -> Option<Reason> {
    let mut asked = seen.asked();
    asked.0.retain(|(address, error)| error.is_some() && me.layout.addresses().contains(address));
    (!asked.0.is_empty()).then_some(Reason::CannotFound { id: me.status.node, asked })
}

pub(super) fn no_member(me: &Me<'_>, seen: &Survey) -> Reason {
    let id = me.status.node;
    let own = me.config.advertised();
    seen.after_asking(match (me.layout, me.config.own_seed()) {
        (Layout::Join(address), _) => match seen.responses.iter().find(|other| other.address == *address) {
            Some(empty) if seen.failures.is_empty() => return Reason::ContactIsEmpty { node: empty.status().node },
            _ => Reason::NoMember,
        },
        (Layout::Seeds(_), None) => Reason::NotASeed { own },
        (Layout::Seeds(others), Some(seed)) if seed.id() != id && !me.derives_id() && !others.is_empty() => {
            Reason::SeedLacksId { id, own }
        }
        _ => or_start_over(me, seen, Reason::NoMember),
    })
}

/// Adds how to start over, unless a configured node that has not responded may still have data.
pub(super) fn or_start_over(me: &Me<'_>, seen: &Survey, cause: Reason) -> Reason {
    match me.marker {
        _ if !me.layout.addresses().iter().all(|address| seen.has_response_from(address)) => cause,
        None => Reason::MayStartOver { cause: cause.into() },
        Some(_) => Reason::MayDropMarker { cause: cause.into(), marker: me.config.node.data_dir.join(REPAIR) },
    }
}

/// Explains if a node with seeds has responded at the address of a seed or member, but advertises another.
pub(super) fn misspelling(me: &Me<'_>, seen: &Survey, members: &[MemberStatus]) -> Option<Reason> {
    let is_relevant = |it: &Other| {
        me.layout.addresses().contains(&it.address) || members.iter().any(|member| member.address == it.address)
    };
    let mut own =
        seen.responses.iter().filter(|it| it.status().incarnation == me.status.incarnation && is_relevant(it));
    let misspelt = own.find(|it| me.config.has_seeds() && !me.config.advertises(&it.address))?;
    Some(Reason::Misspelt { address: misspelt.address.clone(), own: me.config.advertised() })
}

pub(super) fn called(me: &Me<'_>, caller: &Hello) -> Reason {
    Reason::Called { by: cluster_of(caller), own: me.config.advertised() }
}

/// A caller that has never responded still counts after it has stopped calling.
pub(super) fn silent_caller(seen: &Survey, memory: &Memory) -> Option<Reason> {
    let calling = seen.callers.iter().map(cluster_of);
    let earlier = memory.calls.iter().filter_map(|(&cluster, at)| Some(ClusterAt { cluster, address: at.clone()? }));
    let by = calling.chain(earlier).find(|caller| !seen.has_heard(caller.cluster, &caller.address))?;
    Some(seen.after_asking(Reason::CallerIsSilent { by }))
}

fn cluster_of(caller: &Hello) -> ClusterAt {
    ClusterAt { cluster: caller.cluster, address: caller.address.clone() }
}

pub(super) fn two_clusters(me: &Me<'_>, seen: &Survey, one: &Other, other: &Other) -> Reason {
    let mut both = [one.cluster_at(), other.cluster_at()];
    both.sort();
    let key = match me.layout {
        Layout::Seeds(_) => "seeds",
        Layout::Peers(_) => "peers",
        Layout::Join(_) => "join",
    };
    match (both.each_ref().map(|it| me.claimed_by(seen, it.cluster)), both) {
        ([Some(member), None], [by, other]) | ([None, Some(member)], [other, by]) => {
            Reason::Claimed { by: by.into(), listed: member.node, other }
        }
        (_, both) => Reason::TwoClusters { both: both.into(), key },
    }
}

pub(super) fn id_taken(me: &Me<'_>, member: &MemberStatus) -> Reason {
    let own = me.config.advertised();
    let other = member.address.clone();
    match me.derives_id() {
        true => Reason::DerivedIdTaken { id: member.node, own, other },
        false => Reason::IdTaken { id: member.node, own, other },
    }
}
