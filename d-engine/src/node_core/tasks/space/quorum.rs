//! Lets a leader react to the free space of the voters.
//!
//! A leader that is short of space hands over if the others can do without it. One whose quorum depends on a voter that is short of
//! space rejects writes that add data, so that this voter keeps room for the deletes.

use std::time::Duration;

use d_engine_api::FailureKind;
use d_engine_raft::{NodeId, has_quorum};
use futures_util::future::join_all;
use tokio::time::Instant;

use crate::host::room::Level;
use crate::node_core::members;
use crate::node_core::tasks::Rounds;

const INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a failed transfer, during which no writes were accepted.
const TRANSFER_PAUSE: Duration = Duration::from_secs(5);

pub(crate) async fn watch(rounds: Rounds) {
    let mut transfer_at = Instant::now();
    while let Some(node) = rounds.after(INTERVAL).await {
        let status = node.view.status();
        let responds = |silent_for: Option<Duration>| silent_for.is_some_and(|time| time <= node.silence_max());
        let voters =
            status.peers.iter().filter(|peer| status.membership.is_voter(peer.node) && responds(peer.silent_for));
        let failure_of = |voter: NodeId| node.members.with(voter, |known| known.recent().map(|it| it.failure_kind));
        let (mut short, others): (Vec<_>, _) =
            voters.map(|peer| peer.node).partition(|voter| failure_of(*voter) == Some(Some(FailureKind::DiskFull)));
        short.retain(|_| !has_quorum(&status.membership, |voter| voter == status.node || others.contains(&voter)));
        node.view.space.set_needed_voters(short);
        if node.view.space.room().level != Level::Short || Instant::now() < transfer_at {
            continue;
        }
        // Equal disks run short together, so an older report proves nothing.
        let reports = join_all(others.iter().map(|voter| members::fetch(&node, *voter))).await;
        let is_healthy =
            |voter: NodeId| reports.iter().flatten().any(|it| it.status.node == voter && it.failure_kind.is_none());
        let successor = members::successors(&node, &status).iter().map(|peer| peer.node).find(|to| is_healthy(*to));
        if let Some(to) = successor.filter(|_| has_quorum(&status.membership, is_healthy)) {
            tracing::warn!(node = node.id(), to, "transferring leadership, because this node's disk is nearly full");
            // If the transfer fails, this node is still the leader in the next round.
            let _ = node.transfer(to, node.deadline()).await;
            transfer_at = Instant::now() + TRANSFER_PAUSE;
        }
    }
}
