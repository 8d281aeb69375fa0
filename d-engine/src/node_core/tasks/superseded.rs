//! Notices that the cluster has replaced this node's data directory, for example while its volume was not mounted.
//!
//! The node then stops serving and leaves the network between peers, where a member with an old membership would prefer it to its
//! successor. It resumes if an operator makes it the member again. With `repair.automatic`, it rejoins once the successor is gone.

use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_api::{MemberStatus, NodeStatus};
use d_engine_raft::{NodeId, Role, Status};
use futures_util::future::join_all;

use super::silence::Silence;
use crate::damage::Damage;
use crate::node_core::NodeCore;
use crate::transport::others::is_own_address;
use crate::util::threads::spawn_blocking;

#[derive(Default)]
struct Watch {
    /// This node's commit index at the previous check.
    commit: u64,
    /// The node was not following a leader at the previous check.
    is_in_doubt: bool,
    successor: Option<Successor>,
}

/// The incarnation that a leader lists under this node's id.
struct Successor {
    incarnation: u128,
    /// That leader's term and last index. The membership is committed once that entry is.
    seen_at: (u64, u64),
    silence: Silence,
}

pub(super) async fn watch(node: Weak<NodeCore>, every: Duration) {
    let mut watch = Watch::default();
    loop {
        tokio::time::sleep(every).await;
        let Some(node) = node.upgrade().filter(|node| node.events.takes_calls()) else { return };
        let status = node.view.status();
        if status.role == Role::Failed {
            return;
        }
        // A node that is rejoining replaces the other incarnation itself.
        if node.in_cluster(|cluster| cluster.is_replacing) {
            node.set_superseded(None);
        } else if watch.has_doubts(&status) {
            watch.ask_leader(&node, &status).await;
        }
    }
}

impl Watch {
    /// Whether this node has failed to follow a leader at two checks in a row. A superseded node may well hear the leader, whose
    /// messages for the member reach it, but it can commit nothing beyond its own replacement.
    fn has_doubts(&mut self, status: &Status) -> bool {
        let own = status.membership.member(status.node);
        let is_named = own.is_some_and(|own| own.incarnation == status.identity.incarnation);
        let has_advanced = std::mem::replace(&mut self.commit, status.commit) < status.commit;
        let follows = status.leader.is_some() && is_named && (has_advanced || status.commit >= status.cluster_commit);
        let is_in_doubt = status.identity.cluster != 0 && !follows;
        std::mem::replace(&mut self.is_in_doubt, is_in_doubt) && is_in_doubt || self.successor.is_some()
    }

    async fn ask_leader(&mut self, node: &Arc<NodeCore>, own: &Status) {
        let Some((address, leader)) = find_leader(node, own).await else { return };
        let Some(member) = successor_in(&leader, own) else {
            self.successor = None;
            return node.set_superseded(None);
        };
        let seen_at = (leader.term, leader.last);
        let known = self.successor.take().filter(|known| known.incarnation == member.incarnation);
        let successor = self.successor.insert(known.unwrap_or_else(|| Successor {
            incarnation: member.incarnation,
            seen_at,
            silence: Silence::new(&node.config),
        }));
        if successor.seen_at.0 != leader.term {
            successor.seen_at = seen_at;
        }
        let Some(leader) = node.transport.confirmed_status(leader.node, &address).await else { return };
        let is_committed = leader.cluster == own.identity.cluster
            && leader.term == successor.seen_at.0
            && leader.commit >= successor.seen_at.1;
        let member = successor_in(&leader, own).filter(|member| member.incarnation == successor.incarnation);
        let Some(member) = member.filter(|_| is_committed) else { return };

        let (id, is_silent) = (own.node, successor.silence.is_long_enough(member));
        let cause = format!(
            "node {id} is superseded: the cluster has replaced its data directory {:032x} with {:032x}",
            own.identity.incarnation, member.incarnation
        );
        let will_rejoin = node.config.repair.automatic && is_here(node, member, own).await;
        let remedy = match will_rejoin {
            true => {
                "It will set its files aside and rejoin once its successor has been silent for long enough".to_owned()
            }
            false => format!(
                "If node {id} is running elsewhere, stop this process. Otherwise, run `d-engine member replace {id} {id} \
                 {} --endpoints {address}`",
                node.config.advertised()
            ),
        };
        node.set_superseded(Some(format!("{cause}. {remedy}")));
        if will_rejoin && is_silent {
            let events = Arc::clone(&node.events);
            // An error means that the runtime is shutting down.
            let _ = spawn_blocking(move || events.report_damage(Damage::Lost, cause)).await;
        }
    }
}

/// Returns the address and status of a node that claims to lead this node's cluster. It may have joined after this node's time.
async fn find_leader(node: &NodeCore, own: &Status) -> Option<(String, NodeStatus)> {
    let ask = |(id, address): (NodeId, String)| async move {
        let status = node.transport.ask_status(id, &address).await.ok()?;
        (status.cluster == own.identity.cluster).then_some((address, status))
    };
    let members = own.membership.members.iter().map(|member| (member.node, member.address.clone()));
    let mut others: Vec<_> = members.chain(node.config.cluster.peers.iter().cloned()).collect();
    others.retain(|(id, _)| *id != own.node);
    let seeds = node.config.other_seeds().into_iter();
    others
        .extend(seeds.filter(|seed| own.membership.members.iter().all(|it| it.address != *seed)).map(|seed| (0, seed)));
    others.sort();
    others.dedup();
    let found = join_all(others.into_iter().map(ask)).await;
    let led = found.into_iter().flatten().filter(|(_, status)| status.leader.is_some());
    let (address, status) = led.max_by_key(|(_, status)| (status.term, status.is_leader()))?;
    if status.is_leader() {
        return Some((address, status));
    }
    let leader = status.members.into_iter().find(|member| Some(member.node) == status.leader)?;
    ask((leader.node, leader.address)).await.filter(|(_, status)| status.is_leader())
}

/// The leader's entry for this node's id, if it has another incarnation. Some released versions report 0 for every member.
fn successor_in<'a>(leader: &'a NodeStatus, own: &Status) -> Option<&'a MemberStatus> {
    let member = leader.members.iter().find(|member| member.node == own.node)?;
    (member.incarnation != 0 && member.incarnation != own.identity.incarnation).then_some(member)
}

/// Whether the member's address leads to this node, so that the successor cannot be running there.
async fn is_here(node: &NodeCore, member: &MemberStatus, own: &Status) -> bool {
    let is_own = |found: NodeStatus| found.incarnation == own.identity.incarnation;
    is_own_address(&node.config, &member.address)
        && node.transport.ask_status(member.node, &member.address).await.is_ok_and(is_own)
}
