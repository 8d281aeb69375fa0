//! Why requests are refused.

use crate::{ChangeError, NodeId};

/// Why a request is refused. It has had and will have no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Rejection {
    /// Another node leads, or none.
    #[error("this node is not the leader")]
    NotLeader {
        /// Who does, if known.
        leader: Option<NodeId>,
    },
    /// Too much is under way.
    #[error("too many requests are in flight; try again")]
    Busy,
    /// The leader has stopped taking requests that change anything, so that its successor can catch up (§3.10).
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
    /// Leadership stays.
    #[error("leadership was not transferred to node {to}: {why}")]
    NoTransfer {
        /// The target.
        to: NodeId,
        /// Why not.
        why: String,
    },
    /// The disk is full, or the system lacks something else that a write takes.
    #[error(
        "the leader cannot write to its storage: {why}. Reads are still served, and writes will resume automatically \
         once the problem is resolved"
    )]
    StorageFull {
        /// What the storage said.
        why: String,
    },
    /// The node does not take part.
    #[error("this node is not participating in the cluster: {why}")]
    Unavailable {
        /// Why not.
        why: String,
    },
}
