//! Finds the voters that are short of space, and that the leader needs for its quorum.
//!
//! The leader then rejects writes that add data, so that these voters keep room for the deletes.

use std::time::Duration;

use d_engine_api::FailureKind;
use d_engine_raft::{NodeId, has_quorum};

use crate::node_core::tasks::Rounds;

const INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn watch(rounds: Rounds) {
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
    }
}
