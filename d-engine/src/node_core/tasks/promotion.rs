//! Promotes a new learner once it has caught up, even if the leader changes first.
//!
//! The log does not record that a learner is meant to vote. Every node that has seen the request succeed therefore remembers it: the
//! leader, the node that forwarded it, and the learner itself if it asked to join.

use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_api::{ClientError, Operated, Operation};
use d_engine_raft::{Change, NodeId};

use crate::node_core::NodeCore;
use crate::node_core::requests::admin::{is_not_caught_up, is_passing};
use crate::transport::Attempt;

/// The interval between two checks of the learner's progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a request to another leader.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// A learner that is meant to vote.
struct Promotion {
    node: NodeId,
    /// The index of a membership that includes the learner.
    index: u64,
    /// This node's term before it made the request. The leader of a later term may not know of the request.
    term: u64,
    /// The learner's data directory when this node first saw that membership.
    incarnation: Option<u128>,
}

impl NodeCore {
    /// Starts to follow the learner that a successful operation has added, if the operation asks for its promotion. `term` is this
    /// node's term before it made the request.
    pub(crate) fn promote_later(self: &Arc<Self>, operation: &Operation, term: u64, done: Operated) {
        if let Operation::AddLearner { node, promote: true, .. } | Operation::Replace { node, promote: true, .. } =
            *operation
            && self.in_cluster(|cluster| cluster.promotions.insert((node, done.index)))
        {
            self.spawn(Promotion { node, index: done.index, term, incarnation: None }.run(Arc::downgrade(self)));
        }
    }
}

impl Promotion {
    async fn run(mut self, core: Weak<NodeCore>) {
        let mut pause = CHECK_INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            let Some(core) = core.upgrade().filter(|core| core.events.takes_calls()) else { return };
            let Some(next) = self.step(&core).await else {
                core.in_cluster(|cluster| cluster.promotions.remove(&(self.node, self.index)));
                return;
            };
            pause = next;
        }
    }

    /// Promotes the learner if it has caught up. Returns the pause before the next step, or `None` if nothing is left to do.
    async fn step(&mut self, core: &NodeCore) -> Option<Duration> {
        let (node, status) = (self.node, core.view.status());
        if status.membership_index < self.index {
            return Some(CHECK_INTERVAL);
        }
        let member = status.membership.member(node)?;
        if *self.incarnation.get_or_insert(member.incarnation) != member.incarnation {
            return None;
        }
        if status.membership.is_voter(node) {
            // A new leader may still discard an uncommitted promotion.
            return (status.commit < status.membership_index).then_some(CHECK_INTERVAL);
        }
        let (result, pause) = match status.leader {
            Some(leader) if leader == status.node => {
                if !status.peers.iter().any(|peer| peer.node == node && peer.replicating) {
                    return Some(CHECK_INTERVAL);
                }
                (core.change(Change::Promote { node }, core.deadline()).await, CHECK_INTERVAL)
            }
            // A node that asked to join did not know the cluster's term, so it asks as soon as it has caught up.
            Some(leader)
                if node == status.node && core.has_state() || node != status.node && status.term != self.term =>
            {
                (core.transport.operate(leader, &Operation::Promote { node }, core.deadline()).await, REQUEST_INTERVAL)
            }
            _ => return Some(CHECK_INTERVAL),
        };
        match result {
            Ok(Attempt::Done(done)) => {
                tracing::info!(node, index = done.index, "the learner has caught up and is now a voter");
                None
            }
            Err(error @ ClientError::Rejected { .. }) if !is_passing(&error) && !is_not_caught_up(&error) => {
                tracing::warn!(node, %error, "failed to promote the learner");
                None
            }
            _ => Some(pause),
        }
    }
}
