//! Asks the cluster in `cluster.join` to add this node, through any address of that host name.

use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_api::{ClientError, FailureKind, MembershipError, NodeStatus, Operation, Reason};
use d_engine_net::Connection;
use futures_util::future::join_all;
use tokio::time::Instant;

use crate::node_core::NodeCore;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks at `address` to be added as a learner, until a leader has welcomed this directory.
pub(super) async fn join(node: Weak<NodeCore>, address: String, every: Duration) {
    loop {
        let Some(node) = node.upgrade().filter(|node| node.events.takes_calls()) else { return };
        if node.view.status().identity.cluster != 0 {
            return node.in_cluster(|cluster| cluster.not_added = None);
        }
        let failure = node
            .ask_to_join(&address)
            .await
            .map(|(kind, why)| (kind, format!("node {} cannot join the cluster through {address}: {why}", node.id())));
        let before = node.in_cluster(|cluster| std::mem::replace(&mut cluster.not_added, failure.clone()));
        if let Some((_, why)) = failure.filter(|failure| before.as_ref() != Some(failure)) {
            tracing::warn!(why, "this node has not joined the cluster yet");
        }
        drop(node);
        tokio::time::sleep(every).await;
    }
}

impl NodeCore {
    /// Makes one round through the addresses of `address`. Returns the failure to report, if there is one.
    async fn ask_to_join(self: &Arc<Self>, address: &str) -> Option<(FailureKind, String)> {
        let connections = self.transport.connections_at(address).await;
        let ask = |connection: &Connection| {
            let connection = connection.clone();
            async move { connection.status(Instant::now() + STATUS_TIMEOUT).await }
        };
        let statuses = join_all(connections.iter().map(ask)).await;
        let expected = self.config.cluster_id();
        let order = match members_among(&statuses, expected) {
            Ok(order) => order,
            // The task that waits for the expected cluster reports this.
            Err(_) if expected.is_some() => return None,
            Err(why) => return Some((FailureKind::Other, why)),
        };
        let promote = !self.in_cluster(|cluster| cluster.is_replacing);
        let operation = Operation::AddLearner { node: self.id(), address: self.config.advertised(), promote };
        let mut first = None;
        for index in order {
            match connections[index].operate(operation.clone(), false, self.deadline()).await {
                Ok(done) => {
                    self.promote_later(&operation, 0, done);
                    return None;
                }
                Err(
                    error @ ClientError::Rejected { why: Reason::Membership(MembershipError::OtherDirectory { .. }) },
                ) => {
                    return Some((FailureKind::NotAdmitted, error.to_string()));
                }
                Err(error @ ClientError::Rejected { .. }) => return Some((FailureKind::Other, error.to_string())),
                Err(error) => first = first.or(Some(error)),
            }
        }
        first.map(|error| (FailureKind::Other, error.to_string()))
    }
}

/// Returns the indexes of the nodes to ask, the leader first, or explains why there are none.
///
/// A node without a cluster is never asked. It may be this node, or another one that is joining, and its refusal would quote its
/// previous error, so that the message would grow with each round.
fn members_among(statuses: &[Result<NodeStatus, ClientError>], expected: Option<u128>) -> Result<Vec<usize>, String> {
    let responses = statuses.iter().enumerate().filter_map(|(index, status)| Some((index, status.as_ref().ok()?)));
    let mut members: Vec<_> =
        responses.filter(|(_, status)| status.cluster != 0 && expected.is_none_or(|id| id == status.cluster)).collect();
    members.sort_by_key(|(_, status)| (!status.is_leader(), status.leader.is_none()));
    let Some(cluster) = members.first().map(|(_, status)| status.cluster) else {
        let describe = |status: &Result<NodeStatus, ClientError>| match status {
            Ok(status) => format!("node {} at that address does not belong to a cluster yet", status.node),
            Err(error) => error.to_string(),
        };
        let mut causes: Vec<_> = statuses.iter().map(describe).collect();
        causes.sort();
        causes.dedup();
        return Err(causes.join("; "));
    };
    // The cluster that this node does not join would be left with a learner that never connects.
    if members.iter().any(|(_, status)| status.cluster != cluster && status.leader.is_some()) {
        return Err("the host name leads to more than one cluster; correct its addresses, or set cluster.id".to_owned());
    }
    Ok(members.into_iter().filter(|(_, status)| status.cluster == cluster).map(|(index, _)| index).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node: u64, cluster: u128, leader: Option<u64>) -> Result<NodeStatus, ClientError> {
        let role = if leader == Some(node) { "leader" } else { "follower" }.to_owned();
        Ok(NodeStatus { node, cluster, leader, role, ..NodeStatus::default() })
    }

    #[test]
    fn every_member_behind_a_name_is_asked_and_the_leader_first() {
        let (itself, frozen, removed) = (node(4, 0, None), Err(ClientError::unavailable("silent")), node(5, 7, None));
        let statuses = [itself, frozen, removed, node(6, 8, None), node(1, 7, Some(2)), node(2, 7, Some(2))];
        assert_eq!(members_among(&statuses, None), Ok(vec![5, 4, 2]));
        let why = members_among(&statuses[..2], None).unwrap_err();
        assert!(why.contains("node 4 at that address does not belong to a cluster") && why.contains("silent"), "{why}");
    }

    #[test]
    fn a_name_that_leads_to_two_working_clusters_requires_the_cluster_id() {
        let statuses = [node(1, 7, Some(1)), node(1, 8, Some(2))];
        assert!(members_among(&statuses, None).unwrap_err().contains("cluster.id"));
        assert_eq!(members_among(&statuses, Some(8)), Ok(vec![1]));
    }
}
