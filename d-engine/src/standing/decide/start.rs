//! The decision before a node without data starts: its ID, and whether consensus may found a cluster.

use super::finding::Finding::{self, Caller, Cluster, Nothing, Stranger, TwoClusters};
use super::intent::Intent::{self, FoundWithPeers, FoundWithSeeds, JoinAddress, JoinSeeds, Wait};
use super::{Action, Decision, Me, Memory, Phase, explain};
use crate::damage::Marker;
use crate::standing::Standing;
use crate::standing::entry::Entry::{Former, Likely, Namesake, OtherId, Own};
use crate::standing::survey::Survey;

/// Whether the configuration alone determines the start.
pub(crate) fn starts_as_configured(me: &Me<'_>, has_entries: bool) -> bool {
    match (Intent::of(me), me.phase) {
        (FoundWithSeeds | JoinSeeds, _) => false,
        (JoinAddress | Wait, _) | (FoundWithPeers, Phase::Starting { is_durable: false }) => true,
        (FoundWithPeers, _) if has_entries || !is_lowest(me) => true,
        // A bootstrap takes one round trip, so it would finish before a member that joined later calls.
        (FoundWithPeers, _) if me.config.is_networked() && (me.layout.is_alone() || !me.config.cluster.new) => false,
        // Consensus stops the bootstrap if another initial member has data.
        (FoundWithPeers, _) => !me.config.repair.automatic,
    }
}

pub(super) fn decide<'a>(me: &Me<'_>, seen: &Survey, is_durable: bool) -> Decision<'a> {
    let intent = Intent::of(me);
    let finding = Finding::of(me, seen, &Memory::default());
    let repairs = is_durable && me.config.repair.automatic;
    let id = match finding {
        Cluster(_, Own(member) | Former(member) | OtherId(member)) if me.derives_id() => {
            (member.node, "the cluster lists it under that id")
        }
        _ => (me.config.presumed_id(), "that id is derived from its advertised address"),
    };
    let found = || (Standing::Founding(None), Some(Action::Start { id, join: None }));
    let join = |join: Option<String>| (Standing::Joining, Some(Action::Start { id, join }));
    let record = |cluster| (Standing::Joining, Some(Action::Record(Marker::emptied(cluster, seen.addresses.clone()))));
    match (intent, finding) {
        (JoinAddress | Wait, _) => join(me.config.cluster.join.clone()),
        (_, Cluster(_, Namesake(member))) if me.derives_id() => {
            (Standing::IdTaken(explain::id_taken(me, member)), None)
        }
        (_, Nothing | Caller(_) | Stranger(_)) if !seen.has_listened && must_listen(me, intent, is_durable) => {
            (Standing::Founding(None), Some(Action::Listen))
        }
        (FoundWithSeeds | FoundWithPeers, Nothing) => found(),
        (FoundWithSeeds | FoundWithPeers, Stranger(caller)) => {
            (Standing::Waiting(explain::called(me, caller)), Some(Action::Listen))
        }

        // The marker keeps an emptied founder from founding after a restart too.
        (FoundWithSeeds, Cluster(source, Former(member) | OtherId(member)))
            if repairs && member.node == id.0 && !me.owns(member) =>
        {
            record(source.status().cluster)
        }
        (FoundWithPeers, Cluster(source, Former(_) | Likely(_) | Namesake(_))) if repairs => {
            record(source.status().cluster)
        }
        (FoundWithPeers, Caller(_)) if repairs => record(0),

        // A founder that stopped during the bootstrap must ask for the first entry, because the first election may need its vote.
        (FoundWithSeeds | FoundWithPeers, Cluster(_, Own(_))) if !me.layout.is_alone() => found(),
        // Another initial member has data, so consensus refuses the bootstrap.
        (FoundWithPeers, _) if !me.layout.is_alone() && !seen.has_listened => found(),

        (_, Cluster(source, _)) => join(Some(source.address.clone())),
        (_, Caller(caller) | Stranger(caller)) => join(Some(caller.address.clone())),
        (_, Nothing | TwoClusters(..)) => {
            join(Some(me.layout.addresses().last().cloned().unwrap_or_else(|| me.config.advertised())))
        }
    }
}

fn must_listen(me: &Me<'_>, intent: Intent, is_durable: bool) -> bool {
    let cluster = &me.config.cluster;
    match intent {
        // Members that joined later may have outlived the disks of all initial members.
        FoundWithSeeds | FoundWithPeers => is_lowest(me) && !cluster.new && (is_durable || cluster.allow_unsafe_voters),
        // They may also know this node by another ID.
        _ => me.derives_id() && me.marker.is_none() && (me.status.incarnation != 0 || me.layout.is_alone()),
    }
}

/// Only the initial member with the lowest ID writes the first entry.
fn is_lowest(me: &Me<'_>) -> bool {
    let peers = me.config.cluster.peers.iter().map(|(node, _)| *node);
    let seeds = me.config.seed_entries().map(|seed| seed.id());
    me.layout.is_alone() || peers.chain(seeds).all(|node| node >= me.config.presumed_id())
}
