//! What a survey means for a node without data.

use d_engine_api::Hello;

use super::{Me, Memory};
use crate::damage::Marker;
use crate::standing::entry::Entry;
use crate::standing::survey::{Other, Survey};

#[derive(Clone, Copy)]
pub(super) enum Finding<'a> {
    /// No member has responded, which does not prove that there is no cluster.
    Nothing,
    /// A caller has not responded as a member. Its cluster may list this node.
    Caller(&'a Hello),
    /// A cluster calls without listing this node. It may know the node by another address.
    Stranger(&'a Hello),
    /// The best-informed member of this node's cluster, and what it lists.
    Cluster(&'a Other, Entry<'a>),
    TwoClusters(&'a Other, &'a Other),
}

impl<'a> Finding<'a> {
    pub(super) fn of(me: &Me<'_>, seen: &'a Survey, memory: &Memory) -> Self {
        let candidates = seen.responses.iter().filter(|other| counts(me, seen, memory, other));
        let mut sources = candidates.filter_map(|other| seen.best_of(other.status().cluster));
        let has_leader = |other: &Other| other.status().leader.is_some();
        let has_claim = |other: &Other| me.claimed_by(seen, other.status().cluster).is_some();
        let Some(source) = sources.clone().max_by_key(|it| (has_leader(it), has_claim(it))) else {
            let mut callers = seen.callers.iter().filter(|caller| !seen.has_left(caller));
            let stranger = callers.clone().find(|it| !me.config.cluster.new && seen.best_of(it.cluster).is_some());
            return stranger.map(Self::Stranger).or(callers.next().map(Self::Caller)).unwrap_or(Self::Nothing);
        };
        // Unlike a seed, a host name may also lead to a node that an earlier cluster has left behind.
        let is_rival = |it: &Other| me.config.has_seeds() || has_leader(it) || has_claim(it) && !has_claim(source);
        match sources.find(|it| it.status().cluster != source.status().cluster && is_rival(it)) {
            Some(rival) => Self::TwoClusters(source, rival),
            None => Self::Cluster(source, me.entry_in(source.status())),
        }
    }
}

/// A call is only a hint. A cluster counts if this node's identity names it. Without an identity, it counts if the node knows it
/// already, a configured address leads to it, or it has a claim on the node.
fn counts(me: &Me<'_>, seen: &Survey, memory: &Memory, other: &Other) -> bool {
    let cluster = other.status().cluster;
    if let Some(expected) = me.expected {
        return expected.cluster == cluster;
    }
    let is_former = |it: &Marker| it.cluster == cluster || it.cluster == 0 && it.peers.contains(&other.address);
    let is_known = memory.cluster == Some(cluster) || me.marker.is_some_and(is_former);
    let is_configured = me.is_in_process || me.layout.addresses().contains(&other.address);
    is_known || is_configured || me.claimed_by(seen, cluster).is_some()
}
