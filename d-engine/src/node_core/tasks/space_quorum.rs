//! Lets a leader react to the free space of the voters.
//!
//! A leader that is short of space hands over if the others can do without it. One whose quorum depends on a voter that is short of
//! space rejects writes that add data, so that this voter keeps room for the deletes.

use std::sync::Weak;
use std::time::Duration;

use d_engine_api::{FailureKind, NodeReport};
use d_engine_raft::{NodeId, Status, has_quorum};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::host::room::Level;
use crate::node_core::NodeCore;

const INTERVAL: Duration = Duration::from_millis(250);
/// The interval between two polls while all voters have room. An idle cluster is not polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed transfer, during which no writes were accepted.
const TRANSFER_PAUSE: Duration = Duration::from_secs(5);

pub(super) async fn watch(node: Weak<NodeCore>) {
    // `polled` is the last entry of the log at the latest poll.
    let (mut voters, mut polled) = (Voters::default(), None);
    let (mut poll_at, mut transfer_at) = (Instant::now(), Instant::now());
    loop {
        sleep(INTERVAL).await;
        let Some(node) = node.upgrade().filter(|node| node.events.takes_calls()) else { return };
        if node.view.leader() != Some(node.id()) {
            node.view.space.set_needed_voters(Vec::new());
            continue;
        }
        let is_short = node.view.space.room().level == Level::Short;
        let has_grown = || Instant::now() >= poll_at && Some(node.view.status().last) != polled;
        if !is_short && voters.short.is_empty() && !has_grown() {
            continue;
        }
        (polled, poll_at) = (Some(node.view.status().last), Instant::now() + POLL_INTERVAL);
        voters = node.ask_voters().await;
        let status = node.view.status();
        node.view.space.set_needed_voters(voters.needed(&status));
        if let Some(to) = voters.successor(&status).filter(|_| is_short && Instant::now() >= transfer_at) {
            tracing::warn!(node = node.id(), to, "transferring leadership, because this node's disk is nearly full");
            // If the transfer fails, this node is still the leader in the next round.
            let _ = node.transfer(to, node.deadline()).await;
            transfer_at = Instant::now() + TRANSFER_PAUSE;
        }
    }
}

/// The other voters that have responded.
#[derive(Default)]
struct Voters {
    /// Those that report no problem.
    healthy: Vec<NodeId>,
    short: Vec<NodeId>,
    /// Those that report another problem, which may not keep them from storing entries.
    other: Vec<NodeId>,
}

impl Voters {
    /// The voters that are short of space, if the leader has no quorum without them.
    fn needed(&self, status: &Status) -> Vec<NodeId> {
        let has_room = |node| node == status.node || self.healthy.contains(&node) || self.other.contains(&node);
        if self.short.is_empty() || has_quorum(&status.membership, has_room) { Vec::new() } else { self.short.clone() }
    }

    /// The healthy voter with the longest log, if the healthy voters form a quorum without the leader.
    fn successor(&self, status: &Status) -> Option<NodeId> {
        let healthy = status.peers.iter().filter(|peer| peer.replicating && self.healthy.contains(&peer.node));
        let best = healthy.max_by_key(|peer| peer.matched)?;
        has_quorum(&status.membership, |node| self.healthy.contains(&node)).then_some(best.node)
    }
}

impl NodeCore {
    async fn ask_voters(&self) -> Voters {
        let status = self.view.status();
        // A silent voter would delay the round until its timeout.
        let responds = |silent_for: Option<Duration>| silent_for.is_some_and(|time| time <= self.silence_max());
        let asked =
            status.peers.iter().filter(|peer| status.membership.is_voter(peer.node) && responds(peer.silent_for));
        let ask = async |node| self.poll(node).await.filter(|report| report.status.node == node);
        let mut voters = Voters::default();
        for report in join_all(asked.map(|peer| ask(peer.node))).await.into_iter().flatten() {
            let NodeReport { status, failure_kind, .. } = report;
            match failure_kind {
                None => voters.healthy.push(status.node),
                Some(FailureKind::DiskFull) => voters.short.push(status.node),
                Some(_) => voters.other.push(status.node),
            }
        }
        voters
    }
}
