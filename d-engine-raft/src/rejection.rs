//! Reasons for rejecting a request.

use crate::{ChangeError, NodeId};

/// The reason why a request was rejected. The request will never take effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Rejection {
    /// This node is not the leader.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Too many requests are in flight.
    #[error("too many requests are in flight; try again")]
    Busy,
    /// The leader has stopped accepting writes, so that its successor can catch up (§3.10).
    #[error("leadership is being transferred to another node; try again")]
    HandingOver,
    /// The command is too large.
    #[error("the command is {bytes} bytes long, but the maximum is {limit} bytes")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The membership change cannot be made.
    #[error("{0}")]
    Change(ChangeError),
    /// Leadership was not transferred.
    #[error("leadership was not transferred to node {to}: {why}")]
    NoTransfer {
        /// The target.
        to: NodeId,
        /// The reason.
        why: String,
    },
    /// The disk is full, or the system lacks another resource that a write requires.
    #[error(
        "the leader cannot write to its storage: {why}. The request had no effect. Reads are still served, and writes will \
         resume automatically once the problem is resolved"
    )]
    StorageFull {
        /// The storage engine's error message.
        why: String,
    },
    /// The node is not participating in the cluster.
    #[error("this node is not participating in the cluster: {why}")]
    Unavailable {
        /// The reason.
        why: String,
    },
}
