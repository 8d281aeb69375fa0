//! Replaces this node's former incarnation with its new, empty data directory, and asks until a former voter votes again.
//!
//! These are ordinary membership changes, so a leader of any version performs them. They are safe because the remaining voters must
//! commit them. The leader takes the new incarnation from the node that it finds at the member's address.

use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_api::{FailureKind, Operation};
use d_engine_core::Error;
use tokio::time::sleep;

use super::silence::Silence;
use crate::damage::{Journal, Marker, Method, reached};
use crate::node_core::NodeCore;
use crate::transport::finding::Finding;
use crate::transport::others::Others;
use crate::util::threads::spawn_blocking;

struct Rejoin {
    others: Others,
    has_requested_check: bool,
    /// `None` until the node knows that it has had an earlier incarnation.
    marker: Option<Marker>,
    silence: Silence,
}

/// Rejoins the cluster. Without a `marker`, this node may also turn out to be a new member.
pub(super) async fn rejoin(node: Weak<NodeCore>, mut others: Others, marker: Option<Marker>) {
    others.add(marker.iter().flat_map(|marker| marker.peers.clone()));
    let Some(silence) = node.upgrade().map(|node| Silence::new(&node.config)) else { return };
    Rejoin { others, has_requested_check: false, marker, silence }.run(node).await;
}

impl NodeCore {
    /// Whether the cluster has only refused this directory, which a rejoin or a join will change.
    pub(crate) fn will_rejoin(&self) -> bool {
        let may_join = self.config.has_seeds() && !matches!(self.trouble(), Some((FailureKind::NotAdmitted, _)));
        (self.config.repair.automatic || may_join) && self.view.status().role == d_engine_raft::Role::Unformed
    }

    async fn with_journal(
        &self,
        work: impl FnOnce(&Journal) -> Result<(), Error> + Send + 'static,
    ) -> Result<(), String> {
        let events = Arc::clone(&self.events);
        let done = spawn_blocking(move || work(events.journal())).await.map_err(|error| error.to_string())?;
        done.map_err(|error| error.to_string())
    }
}

impl Rejoin {
    async fn run(mut self, node: Weak<NodeCore>) {
        loop {
            let Some(node) = node.upgrade().filter(|node| node.events.takes_calls()) else { return };
            let step = self.step(&node).await;
            let why = step.as_ref().err().map(|why| {
                format!(
                    "node {} has a new data directory, and the cluster was formed without it. The node will rejoin \
                     automatically, but {why}",
                    node.id()
                )
            });
            node.in_cluster(|cluster| cluster.not_rejoined = why);
            if step == Ok(true) {
                return node.in_cluster(|cluster| cluster.is_replacing = false);
            }
            let pause = Duration::from_millis(node.config.raft.election_timeout_min_ms / 2);
            drop(node);
            sleep(pause).await;
        }
    }

    /// Returns whether nothing is left to do, or what the node is waiting for.
    async fn step(&mut self, node: &NodeCore) -> Result<bool, String> {
        let (id, status) = (node.id(), node.view.status());
        let incarnation = status.identity.incarnation;
        let is_named = status.membership.member(id).is_some_and(|own| own.incarnation == incarnation);
        let is_committed = is_named && status.commit >= status.membership_index;
        match self.marker.clone() {
            _ if status.role == d_engine_raft::Role::Failed => return Ok(true),
            None if status.identity.cluster != 0 => return Ok(true),
            Some(marker) if is_committed && (status.membership.is_voter(id) || !marker.was_voter) => {
                return node.with_journal(move |journal| journal.finish(&marker, Method::Rejoin)).await.map(|()| true);
            }
            _ => {}
        }
        if node.config.cluster.id.is_some() || node.config.has_seeds() {
            // With `cluster.id`, only that cluster's members pass the handshake.
            self.others.add(node.caller_addresses());
        }
        let found = self.others.survey().await;
        if node.config.has_seeds() && !is_named && Finding::among(&found).is_err() {
            // The task that asks the seeds reports both clusters.
            return Ok(false);
        }
        if self.marker.is_none() {
            let mut members = found.iter().flat_map(|other| &other.status().members);
            if !members.any(|member| member.node == id && member.incarnation != incarnation) {
                return Ok(false);
            }
        }
        let (leader, member) = match self.others.leader(&found) {
            // Once admitted, the node reports a missing leader like any other member.
            Err(_) if is_named => return Ok(false),
            leader => leader?,
        };
        if member.incarnation == incarnation {
            // A leader of a released version forgets that the learner is meant to vote.
            if self.marker.as_ref().is_some_and(|marker| marker.was_voter)
                && node.has_state()
                && let Err(error) = leader.operate(Operation::Promote { node: id }).await
            {
                tracing::debug!(%error, "this node was not promoted yet");
            }
            return Ok(false);
        }
        if !std::mem::replace(&mut self.has_requested_check, true) {
            // A diverged leader then stops before it sends its state. The check runs during the wait for silence.
            self.others.request_check(&found).await;
        }
        Others::check_agreement(&found)?;
        node.in_cluster(|cluster| cluster.is_replacing = true);
        if !self.silence.is_long_enough(member) {
            return Err(format!(
                "its former incarnation must first be silent for {} ms",
                self.silence.needed.as_millis()
            ));
        }
        let mut marker = self.marker.clone().unwrap_or_else(|| Marker::emptied(self.others.addresses()));
        marker.was_voter |= !member.is_learner();
        let promote = marker.was_voter;
        if self.marker.as_ref() != Some(&marker) {
            let written = marker.clone();
            node.with_journal(move |journal| journal.begin(&written)).await?;
            self.marker = Some(marker);
        }
        let replace = Operation::Replace { old: id, node: id, address: member.address.clone(), promote };
        leader.operate(replace).await.map_err(|error| format!("the leader has refused so far: {error}"))?;
        reached("admitted");
        Ok(false)
    }
}
