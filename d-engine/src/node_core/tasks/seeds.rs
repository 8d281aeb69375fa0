//! Asks the seeds until this node belongs to a cluster, and joins a cluster that does not list it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_api::{FailureKind, MembershipError, NodeStatus, Operation};
use d_engine_raft::Role;

use crate::node_core::NodeCore;
use crate::transport::finding::Finding;
use crate::transport::others::{Other, Others};

const POLL: Duration = Duration::from_millis(20);

type Obstacle = (FailureKind, String);

/// Distinguishes a removal, after which this node must stay out, from an addition that the next leader has discarded.
#[derive(Default)]
struct Admission {
    was_member: bool,
    /// The term and last index of the latest leader when it first listed this node.
    listed_at: Option<(u64, u64)>,
}

impl Admission {
    /// Records that `leader` lists this node, which it does before the addition has committed. An earlier data directory is presumed to
    /// have been a member.
    fn note_listing(&mut self, leader: &NodeStatus, is_own_directory: bool) {
        let last = self.listed_at.filter(|(term, _)| *term == leader.term).map_or(leader.last, |(_, last)| last);
        self.listed_at = Some((leader.term, last));
        self.was_member |= !is_own_directory || leader.commit >= last;
    }

    /// Records that `leader` does not list this node. A leader never discards its own entries.
    fn note_absence(&mut self, leader: &NodeStatus) {
        self.was_member |= self.listed_at.is_some_and(|(term, _)| term == leader.term);
    }
}

pub(super) async fn ask(node: Weak<NodeCore>, mut others: Others) {
    let is_outside = || node.upgrade().is_some_and(|node| node.is_outside());
    let rounds = async {
        let mut admission = Admission::default();
        while let Some(node) = node.upgrade() {
            others.add(node.caller_addresses());
            let obstacle =
                node.follow_seeds(&others.responses().await, &mut admission).await.err().filter(|_| node.is_outside());
            let obstacle =
                obstacle.map(|(kind, why)| (kind, format!("node {} cannot join a cluster: {why}", node.id())));
            let before = node.in_cluster(|cluster| std::mem::replace(&mut cluster.not_added, obstacle.clone()));
            if let Some((_, why)) = obstacle.filter(|now| before.as_ref() != Some(now)) {
                tracing::warn!(why, "this node has not joined the cluster yet");
            }
            let pause = Duration::from_millis(node.config.raft.election_timeout_min_ms);
            drop(node);
            tokio::time::sleep(pause).await;
            if !is_outside() {
                return;
            }
        }
    };
    // A silent seed prolongs a round, which must not keep a new member from becoming ready.
    let clear = async {
        while is_outside() {
            tokio::time::sleep(POLL).await;
        }
        if let Some(node) = node.upgrade() {
            node.in_cluster(|cluster| cluster.not_added = None);
        }
    };
    futures_util::future::join(rounds, clear).await;
}

impl NodeCore {
    /// The addresses of the peers that have connected to this node. The configuration may list none of them.
    pub(super) fn caller_addresses(&self) -> Vec<String> {
        let callers: Vec<_> = self.in_cluster(|cluster| cluster.versions.keys().copied().collect());
        callers.into_iter().filter_map(|caller| self.transport.reached_at(caller)).collect()
    }

    fn is_outside(&self) -> bool {
        let status = self.view.status();
        status.identity.cluster == 0 && status.role != Role::Failed && self.events.takes_calls()
    }

    async fn follow_seeds(self: &Arc<Self>, responses: &[Other], admission: &mut Admission) -> Result<(), Obstacle> {
        let (id, config, incarnation) = (self.id(), &self.config, self.view.status().identity.incarnation);
        let other = |why| (FailureKind::Other, why);
        if !self.is_outside() {
            return Ok(());
        }
        if responses.iter().any(|other| other.status().cluster != 0) {
            self.view.note_existing_cluster();
        }
        let Some(finding) = Finding::among(responses).map_err(other)? else {
            return self.check_spelling(responses).and_then(|()| self.check_founder()).map_err(other);
        };
        // Only a leader's membership is current enough to stop a node.
        let stop = |why: String, has_wrong_id| {
            if finding.source.status().is_leader() {
                tracing::error!(node = id, why, "this node has stopped");
                self.in_cluster(|cluster| cluster.has_wrong_id = has_wrong_id);
                self.events.report_failure(FailureKind::Other, why.clone());
            }
            other(why)
        };
        match finding.own_entry(config, Some(incarnation)) {
            _ if config.given_id().is_some() => {}
            Some(entry) if entry.node == id => {}
            Some(entry) => {
                let why = format!(
                    "it chose the id {id} before it could reach the cluster, which lists {} as node {}; start it again, \
                     and it will use that id",
                    entry.address, entry.node
                );
                return Err(stop(why, true));
            }
            None => finding.check_unused(config, id).map_err(|why| stop(why, false))?,
        }
        let is_listed = finding.member(id).is_some_and(|member| config.advertises(&member.address));
        let source = finding.source.status();
        if source.is_leader() {
            match finding.member(id).filter(|_| is_listed) {
                Some(member) => admission.note_listing(source, member.incarnation == incarnation),
                None => admission.note_absence(source),
            }
        }
        match finding.member(id) {
            Some(member) if member.incarnation == incarnation => Ok(()),
            Some(member) if !is_listed => Err(other(format!(
                "its id belongs to the member at {}; set node.id (--id) to an unused id. If that member has moved here \
                 without its data, run `d-engine member replace {id} {id} {}`",
                member.address,
                config.advertised()
            ))),
            None if admission.was_member || self.in_cluster(|cluster| cluster.is_replacing) => {
                Err(other("it was removed; to add it again, restart it with an empty data directory".to_owned()))
            }
            // Either the rejoin task or an operator replaces the member.
            Some(_) => Err((FailureKind::NotAdmitted, MembershipError::OtherDirectory { node: id }.to_string())),
            None => {
                // Otherwise an emptied member would be added a second time, under its other address.
                self.check_spelling(responses).map_err(other)?;
                let operation = Operation::AddLearner { node: id, address: config.advertised(), promote: true };
                let done = finding.source.operate(operation.clone()).await.map_err(|error| other(error.to_string()))?;
                self.promote_later(&operation, 0, done);
                Ok(())
            }
        }
    }

    /// Fails if this node has responded at an address that it does not advertise.
    fn check_spelling(&self, responses: &[Other]) -> Result<(), String> {
        let own = self.view.status().identity.incarnation;
        match responses.iter().find(|it| it.status().incarnation == own && !self.config.advertises(&it.address)) {
            Some(Other { address, .. }) => Err(format!(
                "{address} leads to this node, which advertises {}; use the same address in node.advertise and cluster.seeds",
                self.config.advertised()
            )),
            None => Ok(()),
        }
    }

    /// Explains the wait of a node that can neither find nor found a cluster.
    fn check_founder(&self) -> Result<(), String> {
        let (id, config) = (self.id(), &self.config);
        let advice = match config.own_seed() {
            // Consensus reports the missing seeds, and the identity task the missing cluster.
            _ if config.cluster.join.is_none() || config.cluster.id.is_some() => return Ok(()),
            None => format!(", and {} is not a seed", config.advertised()),
            Some(own) if own.id() != id && config.given_id().is_some() => {
                format!(". To bootstrap one, remove node.id, or write this seed as {id}={} on every node", own.address)
            }
            Some(_) => String::new(),
        };
        Err(format!("none of the seeds ({}) has responded as a member of one{advice}", config.cluster.seeds.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(term: u64, commit: u64, last: u64) -> NodeStatus {
        NodeStatus { term, commit, last, ..NodeStatus::default() }
    }

    #[test]
    fn a_listing_counts_once_the_same_leader_has_committed_it() {
        let mut admission = Admission::default();
        for (term, commit, last, expected) in [(2, 2, 3, false), (3, 4, 5, false), (3, 5, 9, true), (4, 5, 10, true)] {
            admission.note_listing(&leader(term, commit, last), true);
            assert_eq!(admission.was_member, expected, "term {term}, commit {commit}");
        }
    }

    #[test]
    fn an_absence_is_a_removal_under_the_same_leader_or_for_an_earlier_directory() {
        for (is_own_directory, term, expected) in [(true, 3, false), (true, 2, true), (false, 3, true)] {
            let mut admission = Admission::default();
            admission.note_listing(&leader(2, 2, 3), is_own_directory);
            admission.note_absence(&leader(term, 4, 4));
            assert_eq!(admission.was_member, expected, "own directory: {is_own_directory}, term {term}");
        }
    }
}
