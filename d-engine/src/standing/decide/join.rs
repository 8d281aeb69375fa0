//! The decisions of a running node whose data directory is new: found, join or rejoin.

use std::time::Duration;

use d_engine_api::{ClientError, MembershipError, NodeStatus, Operation};

use super::explain::{self, cannot_join, will_rejoin};
use super::finding::Finding::{self, Caller, Cluster, Nothing, Stranger, TwoClusters};
use super::intent::Intent::{self, FoundWithPeers, FoundWithSeeds, JoinAddress, JoinSeeds, Wait};
use super::{Action, Decision, Me, Memory, Phase};
use crate::damage::Marker;
use crate::standing::Standing;
use crate::standing::entry::Entry::{Absent, Former, Likely, Namesake, OtherId, Own};
use crate::standing::reason::Reason;
use crate::standing::survey::{Other, Survey};

/// Seeds that are started together need not report each other.
const SEED_PATIENCE: Duration = Duration::from_secs(1);
/// The maximum number of calling clusters that a node remembers.
const CALLS_MAX: usize = 64;

/// Decides for a node that no cluster has welcomed yet.
pub(super) fn decide<'a>(me: &Me<'_>, seen: &'a Survey, memory: &mut Memory, now: Duration) -> Decision<'a> {
    let intent = Intent::of(me);
    let finding = Finding::of(me, seen, memory);
    remember(me, seen, finding, memory, now);
    let id = me.status.node;
    let wait = |cause| Standing::Waiting(cannot_join(me, cause));
    let not_admitted = || Standing::NotAdmitted(cannot_join(me, Reason::OtherDirectory { id }));
    // Only a leader's membership is current enough to stop a node.
    let stop = |source: &Other, standing: fn(Reason) -> Standing, cause| match source.status().is_leader() {
        true => standing(cause),
        false => wait(cause),
    };
    let standing = match (intent, finding) {
        (_, Nothing | Caller(_) | Stranger(_)) => without_cluster(me, seen, (intent, finding), memory, now),
        (_, TwoClusters(one, other)) => wait(explain::two_clusters(me, seen, one, other)),
        (_, Cluster(_, Own(_))) => Standing::Joining,

        (_, Cluster(source, OtherId(member))) if me.derives_id() => stop(
            source,
            Standing::WrongId,
            Reason::ChoseWrongId { id, listed: member.node, own: member.address.clone() },
        ),
        (_, Cluster(source, OtherId(member))) => wait(source.lists_as(member)),
        (_, Cluster(source, Likely(member) | Namesake(member))) if me.derives_id() => {
            stop(source, Standing::IdTaken, explain::id_taken(me, member))
        }

        (_, Cluster(source, Former(_) | Likely(_) | Namesake(_)))
            if me.marker.is_some() || me.config.repair.automatic =>
        {
            return rejoin(me, seen, source.status().cluster, memory, now);
        }
        (Wait, Cluster(source, Absent)) if me.marker.is_some() => {
            return rejoin(me, seen, source.status().cluster, memory, now);
        }
        (JoinSeeds, Cluster(source, Absent)) if is_marked_for(me, source.status()) => {
            return rejoin(me, seen, source.status().cluster, memory, now);
        }

        (FoundWithSeeds | JoinSeeds, Cluster(_, Former(_))) => not_admitted(),
        (FoundWithSeeds | JoinSeeds, Cluster(_, Likely(member) | Namesake(member))) => {
            wait(explain::id_taken(me, member))
        }
        (FoundWithSeeds | JoinSeeds, Cluster(_, Absent)) if memory.was_member => wait(Reason::RemovedWhileEmpty),
        // The operator has freed this address for the cluster in `cluster.peers`, which the next start founds.
        (JoinAddress, Cluster(_, Absent)) if me.config.cluster.peers.len() > 1 && me.marker.is_none() => {
            wait(Reason::AddressFreed)
        }
        (FoundWithPeers | JoinAddress, Cluster(_, Former(_) | Likely(_))) | (JoinAddress, Cluster(_, Namesake(_))) => {
            not_admitted()
        }
        (FoundWithPeers | Wait, Cluster(..)) => idle(me, seen),
        (FoundWithSeeds | JoinSeeds | JoinAddress, Cluster(source, _)) => return ask_to_join(me, seen, source, memory),
    };
    (standing, None)
}

fn remember(me: &Me<'_>, seen: &Survey, finding: Finding<'_>, memory: &mut Memory, now: Duration) {
    for other in &seen.responses {
        let cluster = other.status().cluster;
        match me.claimed_by(seen, cluster) {
            Some(_) => _ = memory.claims.entry(cluster).or_default().insert(other.address.clone()),
            // The cluster has removed this node, or a member that listed it has been emptied, restored or recovered.
            None => memory.claims.retain(|claimant, at| *claimant != cluster && !at.contains(&other.address)),
        }
    }
    for caller in &seen.callers {
        if memory.calls.len() < CALLS_MAX {
            memory.calls.entry(caller.cluster).or_insert_with(|| Some(caller.address.clone()));
        }
    }
    for (cluster, address) in &mut memory.calls {
        address.take_if(|address| seen.has_heard(*cluster, address));
    }
    match finding {
        Nothing | Caller(_) | Stranger(_) => {}
        TwoClusters(..) | Cluster(_, OtherId(_)) => memory.cluster = memory.cluster.or(Some(0)),
        Cluster(source, entry) => {
            let theirs = source.status();
            if memory.cluster != Some(theirs.cluster) {
                let claims = std::mem::take(&mut memory.claims);
                let calls = std::mem::take(&mut memory.calls);
                *memory = Memory { cluster: Some(theirs.cluster), claims, calls, ..Memory::default() };
            }
            memory.was_member |= theirs.is_leader()
                && match entry {
                    Own(member) | Former(member) => memory.note_listing(theirs, member, now) || !me.owns(member),
                    // A leader never discards its own entries.
                    _ => memory.listing.is_some_and(|(_, term, _)| term == theirs.term),
                };
        }
    }
}

fn without_cluster(
    me: &Me<'_>,
    seen: &Survey,
    pair: (Intent, Finding<'_>),
    memory: &Memory,
    now: Duration,
) -> Standing {
    let wait = |cause| Standing::Waiting(cannot_join(me, cause));
    if me.marker.is_some() {
        return will_rejoin(me, seen.after_asking(explain::or_start_over(me, seen, Reason::NoLeader)));
    } else if let Some(cause) = explain::misspelling(me, seen, &[]) {
        return wait(cause);
    } else if me.expected.is_some() {
        return idle(me, seen);
    }
    let silent_caller = explain::silent_caller(seen, memory).filter(|_| !me.config.cluster.new);
    match pair {
        (FoundWithSeeds, Stranger(caller)) if memory.cluster.is_none() => {
            Standing::Waiting(explain::called(me, caller))
        }
        (FoundWithSeeds, _) if memory.cluster.is_none() => {
            let missing = explain::missing_seeds(me, seen).filter(|_| now >= SEED_PATIENCE);
            silent_caller.map_or(Standing::Founding(missing), wait)
        }
        (FoundWithSeeds | JoinSeeds | JoinAddress, _) => wait(explain::no_member(me, seen)),
        (FoundWithPeers, _) => silent_claimant(seen, memory).or(silent_caller).map_or(Standing::Founding(None), wait),
        (Wait, _) => idle(me, seen),
    }
}

/// The standing of a node that asks for nothing. Consensus reports missing initial members, and their refusals.
fn idle(me: &Me<'_>, seen: &Survey) -> Standing {
    let Some(expected) = me.expected.cloned() else { return Standing::Founding(None) };
    Standing::Waiting(seen.after_asking(Reason::Expects { expected, dir: me.config.node.data_dir.clone() }))
}

/// Asks to be added, once no other cluster can have a claim on this node.
fn ask_to_join<'a>(me: &Me<'_>, seen: &Survey, source: &'a Other, memory: &Memory) -> Decision<'a> {
    let theirs = source.status();
    let wait = |cause| (Standing::Waiting(cannot_join(me, cause)), None);
    // With a misspelt address, an emptied member would be added a second time.
    if let Some(cause) = explain::misspelling(me, seen, &theirs.members) {
        return wait(cause);
    }
    // An identity overrides every claim.
    if me.expected.is_none() {
        if let Some(cause) = silent_claimant(seen, memory).or_else(|| explain::silent_caller(seen, memory)) {
            return wait(cause);
        } else if !seen.has_listened {
            return (Standing::Joining, None);
        }
    }
    let promote = !me.config.cluster.learner && !is_marked_for(me, theirs) && !memory.has_requested_check;
    let add = Operation::AddLearner { node: me.status.node, address: me.config.advertised(), promote };
    (Standing::Joining, Some(Action::Operate(source, add)))
}

/// A claim does not end because a survey has failed.
fn silent_claimant(seen: &Survey, memory: &Memory) -> Option<Reason> {
    let cluster = *memory.claims.keys().find(|cluster| seen.best_of(**cluster).is_none())?;
    Some(seen.after_asking(Reason::ClaimantIsSilent { cluster }))
}

/// The marker does not keep the node out of a recovered or restored cluster, which has another ID.
fn is_marked_for(me: &Me<'_>, theirs: &NodeStatus) -> bool {
    me.marker.is_some_and(|marker| [0, theirs.cluster].contains(&marker.cluster))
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
    let node = me.status.node;
    let was_voter = me.marker.is_some_and(|marker| marker.was_voter);
    if let Phase::Running { is_membership_committed: true, .. } = me.phase
        && let Own(own) = me.entry_in(&me.status)
        && !(was_voter && own.is_learner())
    {
        return (Standing::Member, Some(Action::FinishRejoin));
    }
    let (leader, member) = match seen.leader_and_entry(me.config, cluster) {
        Ok(found) => found,
        Err(cause) => return (will_rejoin(me, cause), None),
    };
    if me.owns(member) {
        // A leader that has installed a snapshot may lack the record that the learner is meant to vote.
        let is_due = was_voter && matches!(me.phase, Phase::Running { has_state: true, .. });
        let promote = Operation::Promote { node }.pinned(member.incarnation);
        return (Standing::Joining, is_due.then_some(Action::Operate(leader, promote)));
    }
    memory.note_listing(leader.status(), member, now);
    let needed = me.silence_needed();
    let waiting = will_rejoin(me, Reason::NotSilentYet { ms: needed.as_millis() });
    let promote = was_voter || !member.is_learner();
    let marker = me.marker.cloned().unwrap_or_else(|| Marker::emptied(cluster, seen.addresses.clone()));
    let marker = Marker { was_voter: promote, cluster, ..marker };
    if !std::mem::replace(&mut memory.has_requested_check, true) {
        // A diverged leader then stops before it sends its state. The check runs during the wait for silence.
        (waiting, Some(Action::RequestCheck))
    } else if let Err(cause) = seen.check_agreement(cluster) {
        (will_rejoin(me, cause), None)
    } else if memory.silent_for(now) < needed {
        (waiting, None)
    } else if memory.pending_check.as_mut().is_some_and(|check| check.must_wait(seen, now)) {
        (will_rejoin(me, Reason::CheckPending), None)
    } else if me.marker != Some(&marker) {
        (waiting, Some(Action::Record(marker)))
    } else {
        let replace = Operation::Replace { old: node, node, address: member.address.clone(), promote };
        (Standing::Joining, Some(Action::Operate(leader, replace.pinned(member.incarnation))))
    }
}

/// The standing after an operation has failed.
pub(crate) fn refused(me: &Me<'_>, asked: &Other, error: &ClientError) -> Standing {
    let cause = Reason::Refused { address: asked.address.clone(), error: error.clone().into() };
    match error {
        _ if me.marker.is_some() => will_rejoin(me, cause),
        ClientError::Rejected { why: d_engine_api::Reason::Membership(MembershipError::OtherDirectory { .. }) } => {
            Standing::NotAdmitted(cannot_join(me, cause))
        }
        _ => Standing::Waiting(cannot_join(me, cause)),
    }
}
