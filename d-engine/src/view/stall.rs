//! The reasons why a running node may not be making progress.

use std::fmt;

use d_engine_raft::NodeId;

/// Why a node is not making progress. The text follows the node's name: "node 3 …".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stall {
    Disk,
    StateMachine,
    Replication,
    LeaderUnreachable { leader: NodeId },
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk => f.write_str("has a stalled disk: a write to its log has not completed; check the volume"),
            Self::StateMachine => {
                f.write_str("is not applying committed entries: its state machine is blocked, or busy with a snapshot")
            }
            Self::Replication => f.write_str(
                "is not applying committed entries: it is waiting for entries or a snapshot from the leader",
            ),
            Self::LeaderUnreachable { leader } => write!(
                f,
                "cannot reach the leader (node {leader}), although it receives heartbeats; check the network and firewalls"
            ),
        }
    }
}
