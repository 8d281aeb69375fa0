//! A message in flight.

use super::canonical::Numbering;
use super::replica::Replica;
use super::store::Renumber;
use crate::progress::{Flow, Progress};
use crate::raft::RoleState;
use crate::{AppendOutcome, AppendReply, Body, Message, NodeId};

/// A message with its sender and its receiver.
#[derive(Debug, Clone)]
pub(super) struct Envelope {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) message: Message,
}

impl Envelope {
    /// Whether the message can never have any effect on `receiver`. `may_restore`: the receiver can still return to a copy.
    pub(super) fn is_void_for(&self, receiver: &Replica, may_restore: bool) -> bool {
        let (term, raft) = (self.message.term, &receiver.raft);
        match &self.message.body {
            Body::Append(_) | Body::RequestVote(_) if may_restore => return false,
            // A report counts in any term.
            Body::LastEntry(report) => return raft.doubt.is_none() || report.nonce != receiver.starts_as_copy,
            Body::LastEntryRequest { .. } => return false,
            _ => {}
        }
        // Terms only increase, in memory and on disk. The sender can learn the newer term without this message.
        if term < raft.term && term < receiver.hard_state.term {
            return true;
        }
        let asks_no_more = term <= raft.term && term <= receiver.hard_state.term;
        match (&self.message.body, &raft.role) {
            // Any response can show that the target of a transfer is running.
            (Body::AppendReply(reply), RoleState::Leader(leader))
                if term == raft.term && leader.peers.get(&self.from).is_some_and(|it| it.acked_round < reply.round) =>
            {
                false
            }
            // A candidate can give up at any time, and any node can learn of a newer term.
            (Body::VoteReply { granted: false }, _) => true,
            (Body::AppendReply(reply), _) if matches!(reply.outcome, AppendOutcome::Pending | AppendOutcome::Stale) => {
                true
            }
            // No node campaigns twice in the same term.
            (Body::VoteReply { .. }, RoleState::Candidate(ballot)) => {
                asks_no_more && ballot.granted.contains(&self.from)
            }
            (Body::AppendReply(reply), RoleState::Leader(leader)) => {
                asks_no_more && leader.peers.get(&self.from).is_none_or(|progress| is_void(reply, progress))
            }
            (Body::VoteReply { .. } | Body::AppendReply(_), _) => asks_no_more,
            _ => false,
        }
    }
}

/// Whether a reply can never advance progress. Sessions are never reused, and the match index never decreases.
fn is_void(reply: &AppendReply, progress: &Progress) -> bool {
    let is_current = reply.session == progress.session;
    let is_news = match (reply.outcome, progress.flow) {
        (AppendOutcome::Accepted { .. }, Flow::Probe) => true,
        (AppendOutcome::Accepted { matched }, _) => matched > progress.matched,
        (AppendOutcome::Rejected { prev, .. }, Flow::Probe) => prev == progress.next - 1 && prev > progress.matched,
        (AppendOutcome::Rejected { prev, .. }, _) => prev > progress.matched,
        (AppendOutcome::Pending | AppendOutcome::Stale, _) => false,
    };
    !(is_current && is_news)
}

impl Renumber for Envelope {
    fn renumber(&mut self, names: &Numbering) {
        (self.from, self.to) = (names.of(self.from), names.of(self.to));
        names.message(&mut self.message);
    }
}
