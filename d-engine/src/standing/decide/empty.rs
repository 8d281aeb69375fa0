//! The decisions of a node whose data directory is new: found, join or rejoin.

use std::time::Duration;

use d_engine_api::{ClientError, MemberStatus, MembershipError, Operation, Reason};

use super::{Action, Decision, Me, Memory, Phase};
use crate::damage::Marker;
use crate::file_names::REPAIR;
use crate::standing::survey::{Other, Survey};
use crate::standing::{Layout, Standing};

/// Chooses the ID, and whether consensus may found a cluster.
pub(super) fn start<'a>(
    me: &Me<'_>,
    seen: &Survey,
    memory: &Memory,
    is_durable: bool,
    has_listened: bool,
) -> Decision<'a> {
    let (config, has_seeds, found) = (me.config, me.config.has_seeds(), find_cluster(me, seen, memory));
    // The running node reports two clusters.
    let (is_found, source) = (!matches!(found, Ok(None)), found.ok().flatten());
    let entry = source.and_then(|source| me.entry_in(source.status()));
    let id = match entry.filter(|_| config.given_id().is_none()) {
        Some(entry) => (entry.node, "the cluster lists it under that id"),
        None => (config.presumed_id(), "that id is derived from its advertised address"),
    };
    if let Some(why) = source.and_then(|source| id_conflict(me, source)) {
        return (Standing::IdTaken(why), None);
    }
    let (is_alone, is_unbound) = (me.layout.addresses().is_empty(), me.marker.is_none() && me.expected.is_none());
    // The other seeds know this one only by the ID of its entry.
    let is_founder = is_unbound && (!has_seeds || config.own_seed().is_some_and(|own| own.id() == id.0 || is_alone));
    let is_lowest = is_alone || config.seed_entries().all(|seed| seed.id() >= id.0);
    // Members that joined later may have outlived the disks of all initial members. They may also know this node by another ID.
    let must_listen = match is_founder {
        true => is_lowest && !config.cluster.new && (is_durable || config.cluster.allow_unsafe_voters),
        false => config.given_id().is_none() && me.marker.is_none() && (me.status.incarnation != 0 || is_alone),
    };
    if !is_found && must_listen && !has_listened {
        return (Standing::Founding, Some(Action::Listen));
    }
    if let Some(wait) = foreign_call(me, seen).filter(|_| is_founder && !is_found) {
        return (wait, Some(Action::Listen));
    }
    // A caller that has not responded as a member may list this node.
    let caller = seen.callers.first().filter(|_| !is_found);
    let former = match has_seeds {
        true => entry.filter(|entry| entry.node == id.0 && config.own_seed().is_some()),
        false => source.and_then(|source| me.namesake_in(source.status())),
    };
    let is_emptied = former.is_some_and(|former| !me.owns(former)) || caller.is_some() && !has_seeds;
    if is_emptied && is_unbound && is_durable && config.repair.automatic {
        let marker = Marker::emptied(source.map_or(0, |source| source.status().cluster), seen.addresses.clone());
        return (Standing::Joining, Some(Action::Record(marker)));
    }
    // A founder that stopped during the bootstrap must ask for the first entry, because the first election may need its vote.
    // Without seeds, consensus itself stops a founder if another initial member has data.
    let is_left_to_consensus = !is_alone && (entry.is_some_and(|entry| me.owns(entry)) || !has_seeds && !has_listened);
    if is_founder && (!is_found && caller.is_none() || is_left_to_consensus) {
        return (Standing::Founding, Some(Action::Start { id, join: None }));
    }
    let known = source.map(|it| &it.address).or(caller.map(|it| &it.address)).or(me.layout.addresses().last());
    // The marker alone keeps an initial member from founding.
    let join = (has_seeds || is_unbound).then(|| known.cloned().unwrap_or_else(|| config.advertised()));
    (Standing::Joining, Some(Action::Start { id, join }))
}

/// Decides for a running node that no cluster has welcomed yet.
pub(super) fn join<'a>(me: &Me<'_>, seen: &'a Survey, memory: &mut Memory, now: Duration) -> Decision<'a> {
    let (config, id, has_seeds) = (me.config, me.status.node, me.config.has_seeds());
    let wait = |why: String| (Standing::Waiting(cannot_join(me, &why)), None);
    let source = match find_cluster(me, seen, memory) {
        Ok(Some(source)) => source,
        Ok(None) => return (without_cluster(me, seen, memory), None),
        Err(why) => {
            memory.cluster.get_or_insert(0);
            return wait(why);
        }
    };
    let theirs = source.status();
    if memory.cluster != Some(theirs.cluster) {
        *memory = Memory { cluster: Some(theirs.cluster), ..Memory::default() };
    }
    // Only a leader's membership is current enough to stop a node.
    let stop =
        |standing: fn(String) -> Standing, why| if theirs.is_leader() { (standing(why), None) } else { wait(why) };
    if let Some(entry) = me.entry_in(theirs).filter(|entry| entry.node != id && config.given_id().is_none()) {
        let why = format!(
            "it chose the id {id} before it could reach the cluster, which lists {} as node {}; start it again, and it will \
             use that id",
            entry.address, entry.node
        );
        return stop(Standing::WrongId, why);
    } else if let Some(why) = id_conflict(me, source) {
        return stop(Standing::IdTaken, why);
    }
    let member = me.namesake_in(theirs);
    let listed = member.filter(|member| config.advertises(&member.address));
    memory.was_member |= theirs.is_leader()
        && match listed {
            Some(member) => memory.note_listing(theirs, member, now) || !me.owns(member),
            // A leader never discards its own entries.
            None => memory.listing.is_some_and(|(_, term, _)| term == theirs.term),
        };
    // The marker does not keep the node out of a recovered or restored cluster, which has another ID.
    let is_marked = me.marker.is_some_and(|marker| [0, theirs.cluster].contains(&marker.cluster));
    let may_ask = has_seeds || config.cluster.join.is_some() && !seen.is_in_process;
    match member {
        Some(member) if me.owns(member) => (Standing::Joining, None),
        Some(_) if me.marker.is_some() || config.repair.automatic => rejoin(me, seen, theirs.cluster, memory, now),
        None if me.marker.is_some() && (!may_ask || is_marked && has_seeds) => {
            rejoin(me, seen, theirs.cluster, memory, now)
        }
        _ if !may_ask => (idle(me), None),
        Some(member) if has_seeds && listed.is_none() => wait(format!(
            "its id belongs to the member at {}; set node.id (--id) to an unused id. If that member has moved here without \
             its data, run `d-engine member replace {id} {id} {}`",
            member.address,
            config.advertised()
        )),
        Some(member) if has_seeds || member.incarnation != 0 => {
            (Standing::NotAdmitted(cannot_join(me, &MembershipError::OtherDirectory { node: id }.to_string())), None)
        }
        None if has_seeds && memory.was_member => {
            wait("it was removed; to add it again, restart it with an empty data directory".to_owned())
        }
        // With a misspelled address, an emptied member would be added a second time.
        _ => misspelling(me, seen, &theirs.members).map(wait).unwrap_or_else(|| {
            let (address, promote) =
                (config.advertised(), !config.cluster.learner && !is_marked && !memory.has_requested_check);
            (Standing::Joining, Some(Action::Operate(source, Operation::AddLearner { node: id, address, promote })))
        }),
    }
}

/// Replaces this node's former incarnation, and asks until a former voter votes again. These are ordinary membership changes, so a
/// leader of any version performs them, and they are safe because the remaining voters must commit them.
pub(super) fn rejoin<'a>(
    me: &Me<'_>,
    seen: &'a Survey,
    cluster: u128,
    memory: &mut Memory,
    now: Duration,
) -> Decision<'a> {
    let (node, was_voter) = (me.status.node, me.marker.is_some_and(|marker| marker.was_voter));
    if let Phase::Running { is_membership_committed: true, .. } = me.phase
        && me.namesake_in(&me.status).is_some_and(|own| me.owns(own) && !(was_voter && own.is_learner()))
    {
        return (Standing::Member, Some(Action::FinishRejoin));
    }
    let (leader, member) = match seen.leader_and_entry(me.config, cluster) {
        Ok(found) => found,
        Err(why) => return (will_rejoin(me, &why), None),
    };
    if me.owns(member) {
        // A leader of a released version forgets that the learner is meant to vote.
        let is_due = was_voter && matches!(me.phase, Phase::Running { has_state: true, .. });
        return (Standing::Joining, is_due.then_some(Action::Operate(leader, Operation::Promote { node })));
    }
    memory.note_listing(leader.status(), member, now);
    let needed = me.silence_needed();
    let waiting =
        will_rejoin(me, &format!("its former incarnation must first be silent for {} ms", needed.as_millis()));
    let promote = was_voter || !member.is_learner();
    let marker = me.marker.cloned().unwrap_or_else(|| Marker::emptied(cluster, seen.addresses.clone()));
    let marker = Marker { was_voter: promote, cluster, ..marker };
    if !std::mem::replace(&mut memory.has_requested_check, true) {
        // A diverged leader then stops before it sends its state. The check runs during the wait for silence.
        (waiting, Some(Action::RequestCheck))
    } else if let Err(why) = seen.check_agreement(cluster) {
        (will_rejoin(me, &why), None)
    } else if memory.silent_for(now) < needed {
        (waiting, None)
    } else if me.marker != Some(&marker) {
        (waiting, Some(Action::Record(marker)))
    } else {
        let replace = Operation::Replace { old: node, node, address: member.address.clone(), promote };
        (Standing::Joining, Some(Action::Operate(leader, replace)))
    }
}

/// The standing after an operation has failed.
pub(crate) fn refused(me: &Me<'_>, error: &ClientError) -> Standing {
    match error {
        _ if me.marker.is_some() => will_rejoin(me, &format!("the leader has refused so far: {error}")),
        ClientError::Rejected { why: Reason::Membership(MembershipError::OtherDirectory { .. }) } => {
            Standing::NotAdmitted(cannot_join(me, &error.to_string()))
        }
        _ => Standing::Waiting(cannot_join(me, &error.to_string())),
    }
}

/// Returns the best-informed member of this node's cluster. A call is only a hint: a cluster counts if this node's identity names it,
/// a configured address leads to it, or it lists this node. Fails if two count.
fn find_cluster<'a>(me: &Me<'_>, seen: &'a Survey, memory: &Memory) -> Result<Option<&'a Other>, String> {
    let counts = |other: &&Other| {
        let cluster = other.status().cluster;
        let is_former = |it: &Marker| it.cluster == cluster || it.cluster == 0 && it.peers.contains(&other.address);
        let is_known = memory.cluster == Some(cluster) || me.marker.is_some_and(is_former);
        // A host name may only look like this node's own.
        let runs_elsewhere = |entry: &MemberStatus| {
            seen.responses.iter().any(|it| it.address == entry.address && it.status().cluster == cluster)
        };
        let is_listed = me.entry_in(other.status()).is_some_and(|entry| !runs_elsewhere(entry));
        let is_configured = seen.is_in_process || me.layout.addresses().contains(&other.address);
        me.expected.map_or(is_known || is_configured || is_listed, |it| it.cluster == cluster)
    };
    let sources = seen.responses.iter().filter(counts).filter_map(|other| seen.best_of(other.status().cluster));
    let Some(source) = sources.clone().max_by_key(|it| it.status().leader.is_some()) else { return Ok(None) };
    // A host name may still lead to a node that an earlier cluster has left behind.
    let mut rivals = sources.filter(|it| me.config.has_seeds() || it.status().leader.is_some());
    let Some(rival) = rivals.find(|it| it.status().cluster != source.status().cluster) else { return Ok(Some(source)) };
    let mut both = [source, rival].map(|it| format!("{:032x} at {}", it.status().cluster, it.address));
    both.sort();
    let (subject, key) = match me.layout {
        Layout::Seeds(_) => ("seeds", "seeds"),
        Layout::Peers(_) => ("peers", "peers"),
        Layout::Join(_) => ("addresses", "join"),
    };
    Err(format!("the {subject} lead to two clusters, {}; correct cluster.{key}, or set cluster.id", both.join(" and ")))
}

/// No member has responded, which does not prove that there is no cluster.
fn without_cluster(me: &Me<'_>, seen: &Survey, memory: &Memory) -> Standing {
    let (config, id) = (me.config, me.status.node);
    let wait = |why: String| Standing::Waiting(cannot_join(me, &why));
    let has_responded = |address: &String| seen.responses.iter().any(|other| other.address == *address);
    let start_over = match (me.layout.addresses().iter().all(has_responded), me.marker) {
        (false, _) => String::new(),
        (true, None) => ". If no member has data, restart this node to start over".to_owned(),
        (true, Some(_)) => {
            let marker = config.node.data_dir.join(REPAIR);
            format!(". If no member has data, run `rm {}` and restart this node to start over", marker.display())
        }
    };
    match (me.layout, misspelling(me, seen, &[])) {
        _ if me.marker.is_some() => will_rejoin(me, &format!("{}{start_over}", seen.no_leader())),
        (_, Some(why)) => wait(why),
        _ if me.expected.is_some() => idle(me),
        (Layout::Seeds(_), _) if config.cluster.join.is_none() && memory.cluster.is_none() => {
            foreign_call(me, seen).unwrap_or(Standing::Founding)
        }
        (Layout::Seeds(_), _) => {
            let advice = match config.own_seed() {
                None => format!(", and {} is not a seed; start the seeds", config.advertised()),
                Some(own) if own.id() != id && config.given_id().is_some() => {
                    format!(
                        ". To bootstrap one, remove node.id, or write this seed as {id}={} on every node",
                        own.address
                    )
                }
                Some(_) => format!("; start the members that are down{start_over}"),
            };
            wait(format!(
                "none of the seeds ({}) has responded as a member of one{advice}",
                config.cluster.seeds.join(", ")
            ))
        }
        _ if config.cluster.join.is_none() || seen.is_in_process => idle(me),
        (layout, _) => {
            let empty = seen.responses.iter().map(Other::status).filter(|status| status.cluster == 0);
            let empty = empty.map(|it| format!("node {} at that address does not belong to a cluster yet", it.node));
            let mut causes: Vec<_> = empty.chain(seen.failures.iter().cloned()).collect();
            causes.sort();
            causes.dedup();
            causes.extend(match layout {
                Layout::Join(_) => {
                    seen.responses.iter().all(|it| it.status().cluster != 0).then(|| "start a member there".to_owned())
                }
                _ => Some(format!("start a member there{start_over}")),
            });
            wait(causes.join("; "))
        }
    }
}

/// The standing of a node that asks for nothing. Consensus reports missing initial members, and their refusals.
fn idle(me: &Me<'_>) -> Standing {
    me.expected.map_or(Standing::Founding, |expected| Standing::Waiting(expected.waiting(&me.config.node.data_dir)))
}

/// A cluster that calls without listing this node may know it by another address.
fn foreign_call(me: &Me<'_>, seen: &Survey) -> Option<Standing> {
    let caller = seen.callers.iter().find(|caller| !me.config.cluster.new && seen.best_of(caller.cluster).is_some())?;
    Some(Standing::Waiting(format!(
        "this node does not bootstrap a cluster while node {} at {} keeps calling it. That node's cluster, {:032x}, has no \
         member at {}. If this node belongs to it, correct node.advertise. Otherwise, restart once with `--set cluster.new=true`",
        caller.node,
        caller.address,
        caller.cluster,
        me.config.advertised()
    )))
}

fn id_conflict(me: &Me<'_>, source: &Other) -> Option<String> {
    let is_derived = me.config.given_id().is_none() && me.entry_in(source.status()).is_none();
    let member = me.namesake_in(source.status()).filter(|_| is_derived)?;
    let (id, own, other) = (member.node, me.config.advertised(), &member.address);
    Some(format!(
        "node id {id}, which is derived from {own}, belongs to the member at {other}; set node.id (--id) to an unused id"
    ))
}

/// Explains if a node with seeds has responded at the address of a seed or member, but advertises another.
fn misspelling(me: &Me<'_>, seen: &Survey, members: &[MemberStatus]) -> Option<String> {
    let is_relevant = |it: &Other| {
        me.layout.addresses().contains(&it.address) || members.iter().any(|member| member.address == it.address)
    };
    let mut own =
        seen.responses.iter().filter(|it| it.status().incarnation == me.status.incarnation && is_relevant(it));
    let Other { address, .. } = own.find(|it| me.config.has_seeds() && !me.config.advertises(&it.address))?;
    let own = me.config.advertised();
    Some(format!(
        "{address} leads to this node, which advertises {own}; use the same address in node.advertise and cluster.seeds"
    ))
}

fn cannot_join(me: &Me<'_>, why: &str) -> String {
    match me.config.cluster.join.as_ref().filter(|_| !me.config.has_seeds()) {
        Some(address) => format!("node {} cannot join the cluster through {address}: {why}", me.status.node),
        None => format!("node {} cannot join a cluster: {why}", me.status.node),
    }
}

fn will_rejoin(me: &Me<'_>, but: &str) -> Standing {
    Standing::Rejoining(format!(
        "node {} has a new data directory, and the cluster was formed without it. The node will rejoin automatically, but {but}",
        me.status.node
    ))
}
