//! Stops a cluster that emptied nodes have founded next to the surviving members of their former cluster.
//!
//! The survivors keep dialling this node. A call alone proves nothing, because a forgotten machine or a mistyped address causes the
//! same. The node stops only on the word of the older cluster's leader, since only a quorum can elect one.

use std::sync::Weak;
use std::time::Duration;

use d_engine_api::{FailureKind, MemberStatus, NodeStatus};
use d_engine_core::directory::OpenDirectory;

use crate::data_dir::cluster_id::{is_founded_after, restored_incarnation};
use crate::data_dir::second_cluster;
use crate::node_core::NodeCore;
use crate::util::threads::spawn_blocking;

const POLL: Duration = Duration::from_millis(500);

/// `dir` is absent for a volatile node.
pub(super) async fn watch(node: Weak<NodeCore>, dir: Option<OpenDirectory>) {
    let mut reported = Vec::new();
    loop {
        tokio::time::sleep(POLL).await;
        let Some(node) = node.upgrade().filter(|node| !node.view.has_failed()) else { return };
        for caller in node.transport.foreign_callers() {
            let own = node.status();
            if !is_founded_after(own.cluster, caller.cluster) {
                continue;
            }
            let Ok(theirs) = node.transport.ask_status(caller.node, &caller.address).await else { continue };
            if theirs.cluster != caller.cluster || !shares_members(&own, &theirs, 0) {
                continue;
            }
            let silent_ms_min = node.config.raft.election_timeout_max_ms;
            match leader_of(&node, theirs).await.filter(|(leader, _)| shares_members(&own, leader, silent_ms_min)) {
                Some((leader, address)) => {
                    let why = explain(&node, &own, leader.cluster, &address);
                    // The marker comes first, so that no restart after the stop can serve again.
                    mark(dir, own.cluster, why.clone()).await;
                    tracing::error!(node = own.node, why, "this node has stopped serving requests");
                    return node.events.report_failure(FailureKind::SecondCluster, why);
                }
                None if reported.contains(&caller.cluster) => {}
                None => {
                    reported = vec![caller.cluster];
                    let text = format!(
                        "node {} at {} lists node {} as a member of the older cluster {:032x}. If that cluster elects a \
                         leader, node {2} stops serving; to prevent that, set cluster.id to {:032x}",
                        caller.node, caller.address, own.node, caller.cluster, own.cluster
                    );
                    tracing::warn!("{text}");
                    node.view.events.note(text);
                }
            }
        }
    }
}

/// Returns the status and the address of the leader that a member of another cluster follows.
async fn leader_of(node: &NodeCore, member: NodeStatus) -> Option<(NodeStatus, String)> {
    let leader = member.members.iter().find(|it| Some(it.node) == member.leader)?;
    let status = node.transport.ask_status(leader.node, &leader.address).await.ok()?;
    (status.is_leader() && status.cluster == member.cluster).then(|| (status, leader.address.clone()))
}

/// Whether `theirs` lists this node and at least half of our voters as voters with the same IDs and addresses, and has not heard from
/// this node for `silent_ms_min`. The others may have returned to it. A smaller overlap means that an address was reused.
fn shares_members(own: &NodeStatus, theirs: &NodeStatus, silent_ms_min: u64) -> bool {
    let is_shared = |ours: &&MemberStatus| {
        theirs.members.iter().any(|it| {
            (it.node, &it.address) == (ours.node, &ours.address)
                && !it.is_learner()
                && (it.node != own.node || it.silent_for_ms.is_none_or(|ms| ms >= silent_ms_min))
                // A restore lists any address without asking the node there, and may be more recent than our cluster.
                && it.incarnation != restored_incarnation(theirs.cluster, it.node)
        })
    };
    let voters = || own.members.iter().filter(|member| !member.is_learner());
    own.members.iter().filter(is_shared).any(|member| member.node == own.node)
        && 2 * voters().filter(is_shared).count() >= voters().count()
}

fn explain(node: &NodeCore, own: &NodeStatus, older: u128, leader: &str) -> String {
    let (id, ours, dir) = (own.node, own.cluster, node.config.node.data_dir.display());
    let replace = match node.config.repair.automatic {
        true => String::new(),
        false => {
            let address = node.view.address_of(id).unwrap_or_default();
            format!(", then run `d-engine member replace {id} {id} {address} --endpoints {leader}`")
        }
    };
    format!(
        "cluster {ours:032x} was bootstrapped from an empty data directory, but node {id} is a member of the older cluster \
         {older:032x}, whose leader is at {leader}. To return to that cluster, restart the node with `--set \
         cluster.id={older:032x}` and with its original volume, or with an empty data directory{replace}. The writes \
         since the bootstrap are only in {dir}; to keep this cluster instead, restart with `--set cluster.id={ours:032x}`"
    )
}

async fn mark(dir: Option<OpenDirectory>, cluster: u128, why: String) {
    /// A hung disk must not keep the node serving.
    const WAIT_MAX: Duration = Duration::from_secs(1);
    let Some(dir) = dir else { return };
    let marking = spawn_blocking(move || {
        if let Err(error) = dir.within(|dir| second_cluster::mark(dir, cluster, &why)) {
            tracing::warn!(%error, "cannot mark the data directory as that of a second cluster");
        }
    });
    let _ = tokio::time::timeout(WAIT_MAX, marking).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(cluster: u128, nodes: &[u64]) -> NodeStatus {
        let member = |node: &u64| MemberStatus {
            node: *node,
            address: format!("n{node}:1"),
            kind: "voter".into(),
            ..MemberStatus::default()
        };
        NodeStatus { node: 1, cluster, members: nodes.iter().map(member).collect(), ..NodeStatus::default() }
    }

    #[test]
    fn voters_that_have_returned_to_the_older_cluster_count() {
        let mut older = status(7, &[1, 2, 3]);
        older.members[1..].iter_mut().for_each(|member| member.silent_for_ms = Some(0));
        assert!(shares_members(&status(8, &[1, 2, 3]), &older, 1000));
    }

    #[test]
    fn only_a_cluster_that_misses_these_very_members_counts() {
        let older = status(7, &[1, 2, 3]);
        assert!(shares_members(&status(8, &[1]), &older, 1000) && shares_members(&status(8, &[1, 9]), &older, 1000));
        assert!(!shares_members(&status(8, &[1, 8, 9]), &older, 1000), "one address was reused");
        assert!(!shares_members(&status(8, &[1, 2, 3]), &status(7, &[2, 3, 4]), 1000), "this node was removed");
        let changes: [fn(&mut MemberStatus); 4] = [
            |it| it.address = "elsewhere:1".into(),
            |it| it.kind = "learner".into(),
            |it| it.silent_for_ms = Some(999),
            |it| it.incarnation = restored_incarnation(7, 1),
        ];
        for change in changes {
            let mut theirs = older.clone();
            change(&mut theirs.members[0]);
            assert!(!shares_members(&status(8, &[1]), &theirs, 1000), "{:?}", theirs.members[0]);
        }
    }
}
