//! Monitors the node's own membership, and detects that the node was removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d_engine_api::{FailureKind, NodeStatus};
use d_engine_raft::{NodeId, Status};

use super::addresses::Addresses;
use super::problems::Problems;
use crate::node_core::NodeCore;
use crate::util::sync::lock;

/// Looks without a known leader after which the other members are asked why.
const LOOKS_MIN: u32 = 2;

/// What a node knows about its cluster beyond what consensus knows.
#[derive(Debug, Default)]
pub(crate) struct ClusterState {
    /// The cluster goes on without this node.
    removed: Option<String>,
    /// The cluster has replaced this node's data directory.
    superseded: Option<String>,
    /// Why this node is not added yet.
    pub(super) not_added: Option<(FailureKind, String)>,
    /// This node has stopped because the cluster lists its address under another ID.
    pub(crate) has_wrong_id: bool,
    /// Why this node has not replaced its former incarnation yet.
    pub(crate) not_rejoined: Option<String>,
    /// Why this node, which expects a cluster, has an empty directory and founds none.
    pub(crate) awaited: Option<String>,
    /// This node is replacing its former incarnation, whose kind it keeps.
    pub(crate) is_replacing: bool,
    pub(crate) addresses: Addresses,
    pub(crate) priorities: super::priority::Priorities,
    /// What peers understand, with their data directories ([`FEATURE_LEVEL`](crate::node_core::FEATURE_LEVEL)).
    pub(crate) versions: BTreeMap<NodeId, (u128, u32)>,
    /// The levels that this node remembers, or has heard from other members.
    pub(super) levels: Vec<d_engine_api::MemberLevel>,
    /// Peers that cannot be reached, with the reasons.
    pub(crate) unreachable: BTreeMap<NodeId, String>,
    /// Learners that this node promotes once they have caught up, with the index of the membership that added them.
    pub(crate) promotions: BTreeSet<(NodeId, u64)>,
}

impl ClusterState {
    /// Why the cluster goes on without this node, if it does.
    fn exclusion(&self) -> Option<(FailureKind, String)> {
        let removed = || self.removed.clone().map(|why| (FailureKind::Removed, why));
        self.superseded.clone().map(|why| (FailureKind::Superseded, why)).or_else(removed)
    }
}

impl NodeCore {
    pub(crate) fn in_cluster<T>(&self, use_it: impl FnOnce(&mut ClusterState) -> T) -> T {
        use_it(&mut lock(&self.cluster))
    }

    /// Why this node was removed from its cluster or superseded, if it was. Every request calls this, so it is usually one load.
    pub(crate) fn removed(&self) -> Option<String> {
        let is_removed = self.is_removed.load(Ordering::Relaxed);
        if is_removed { self.in_cluster(|cluster| cluster.exclusion()).map(|(_, why)| why) } else { None }
    }

    fn set_removed(&self, why: Option<String>) {
        self.set_exclusion(why, |cluster| &mut cluster.removed);
    }

    pub(super) fn set_superseded(&self, why: Option<String>) {
        self.transport.withdraw(why.as_deref());
        self.set_exclusion(why, |cluster| &mut cluster.superseded);
    }

    /// Sets or clears one of the reasons to refuse all requests, and logs it if it is new.
    fn set_exclusion(&self, why: Option<String>, reason: fn(&mut ClusterState) -> &mut Option<String>) {
        let before = self.in_cluster(|cluster| {
            let before = std::mem::replace(reason(cluster), why.clone());
            self.is_removed.store(cluster.exclusion().is_some(), Ordering::SeqCst);
            before
        });
        if let Some(why) = why {
            if before.as_ref() != Some(&why) {
                tracing::error!(node = self.id(), %why, "this node has stopped serving requests");
            }
            self.end_watches();
        }
    }

    /// Why this node does not serve although consensus has not failed.
    pub(crate) fn trouble(&self) -> Option<(FailureKind, String)> {
        self.in_cluster(|cluster| {
            let not_rejoined = cluster.not_rejoined.clone().map(|why| (FailureKind::Rejoining, why));
            let awaited = || cluster.awaited.clone().map(|why| (FailureKind::Other, why));
            cluster.exclusion().or(not_rejoined).or_else(|| cluster.not_added.clone()).or_else(awaited)
        })
    }

    /// Asks the others, when no leader has been known for a while, whether the cluster goes on without this node.
    async fn look_for_removal(&self, status: &Status) {
        let others = status.membership.members.iter().filter(|member| member.node != status.node);
        for member in others {
            let address = self.transport.reached_at(member.node).unwrap_or_else(|| member.address.clone());
            let Ok(theirs) = self.transport.ask_status(member.node, &address).await else { continue };
            if let Some(why) = removed_by(&theirs, status) {
                return self.set_removed(Some(why));
            }
        }
    }
}

/// Whether `theirs`, the status of a leader of this node's cluster, no longer has a member with this node's id.
fn removed_by(theirs: &NodeStatus, own: &Status) -> Option<String> {
    let is_member = |member: &d_engine_api::MemberStatus| member.node == own.node;
    let leads = theirs.is_leader() && theirs.cluster == own.identity.cluster;
    (leads && !theirs.members.iter().any(is_member)).then(|| {
        format!(
            "node {} was removed from its cluster (reported by the leader, node {}); stop this node, \
             or add it back to the cluster",
            own.node, theirs.node
        )
    })
}

/// Logs new problems, follows the members' addresses and promotions, and notices when this node is removed or is a duplicate.
pub(super) async fn watch_membership(node: Weak<NodeCore>, every: Duration) {
    let (mut looks_without_leader, mut problems) = (0, Problems::default());
    loop {
        tokio::time::sleep(every).await;
        let Some(node) = node.upgrade().filter(|node| node.events.takes_calls()) else { return };
        if let Some(why) = node.transport.refused_as_duplicate().filter(|_| !node.view.has_failed()) {
            tracing::error!(%why, "this node has failed and is no longer participating in the cluster");
            node.events.report_failure(FailureKind::Duplicate, why);
        }
        if node.view.has_failed() {
            // Otherwise this process would keep the identity, and a healthy one on its data would be stopped as a duplicate.
            node.transport.withdraw(Some(&format!("node {} has failed", node.id())));
        }
        problems.changes(&node.status()).into_iter().for_each(|text| node.view.events.note(text));
        let status = node.view.status();
        if status.failure.is_some() {
            node.end_watches();
        }
        if status.leader.is_some() || !status.identity.formed {
            looks_without_leader = 0;
            node.set_removed(None);
        } else {
            looks_without_leader += 1;
            if looks_without_leader >= LOOKS_MIN {
                node.look_for_removal(&status).await;
            }
        }
        node.follow_addresses(&status).await;
        node.resume_promotions().await;
    }
}
