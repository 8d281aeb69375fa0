//! Admin operations and their errors.
//!
//! A membership change can be retried after its response was lost. If the change has already been made, the retry
//! succeeds once the change is known to be committed.

/// An admin operation: a membership change, a leadership transfer or a snapshot.
///
/// Membership changes are idempotent, because each describes the desired membership. It is safe to retry one after
/// [`ClientError::Unknown`](crate::ClientError): if the change has already been made, the retry succeeds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Adds the node at `address` as a learner.
    ///
    /// Does nothing if the node is already a member with the same address and data directory; a voter remains a voter.
    AddLearner {
        /// The node id. The node at `address` must have this id.
        node: u64,
        /// The node's address, as `host:port`.
        address: String,
        /// Whether the leader promotes the node to voter once it has caught up.
        promote: bool,
    },
    /// Promotes a learner that has caught up to voter. Does nothing if the node is already a voter.
    Promote {
        /// The learner.
        node: u64,
    },
    /// Removes a member. Does nothing if the node is not a member.
    Remove {
        /// The member.
        node: u64,
    },
    /// Removes one member and adds another as a learner, in one step.
    ///
    /// Does nothing if the old node is no longer a member and the new node is already a member with the data directory
    /// found at `address`. With `promote`, it is refused if a voter other than `old` is listed at that address.
    Replace {
        /// The member to remove.
        old: u64,
        /// The member to add. Use the same id as `old` to replace a member's data directory.
        node: u64,
        /// The new member's address, as `host:port`.
        address: String,
        /// Whether the leader promotes the new member to voter once it has caught up. It also does so if the old member was waiting
        /// for its promotion.
        promote: bool,
    },
    /// Changes a member's address.
    Move {
        /// The member.
        node: u64,
        /// The new address, as `host:port`.
        address: String,
    },
    /// Transfers leadership.
    Transfer {
        /// The voter that becomes the leader.
        to: u64,
    },
    /// Takes a snapshot on the node that receives the request.
    MakeSnapshot,
    /// Asks the leader to start a consistency check, and does not wait for it. `verify` also waits for the verdict.
    Check,
    /// A membership change that is meant for one data directory of its member; see [`Operation::pinned`].
    #[non_exhaustive]
    Pinned {
        /// The ID of that data directory.
        incarnation: u128,
        /// The change.
        operation: Box<Operation>,
    },
}

impl Operation {
    /// Restricts a promotion, removal, replacement or move to the member with this [`incarnation`](crate::MemberStatus::incarnation).
    ///
    /// If the member has another one by the time the request arrives, it is rejected with [`MembershipError::OtherIncarnation`].
    /// For other operations, and for the incarnation 0, this does nothing.
    #[must_use]
    pub fn pinned(self, incarnation: u128) -> Self {
        match self {
            _ if incarnation == 0 => self,
            Self::Promote { .. } | Self::Remove { .. } | Self::Replace { .. } | Self::Move { .. } => {
                Self::Pinned { incarnation, operation: Box::new(self) }
            }
            Self::Pinned { operation, .. } => Self::Pinned { incarnation, operation },
            _ => self,
        }
    }

    /// Returns the operation without its [restriction](Self::pinned) to an incarnation.
    pub fn unpinned(&self) -> &Self {
        if let Self::Pinned { operation, .. } = self { operation } else { self }
    }
}

/// The result of a successful [`Operation`]. Results with the same `index` are equal, whichever operation they come from.
#[derive(Debug, Clone, Copy, Eq, Default)]
#[non_exhaustive]
pub struct Operated {
    /// Log index of the configuration entry now in effect, or of the snapshot's last entry. 0 for a leadership
    /// transfer. The check that [`Operation::Check`] requests has a higher index than this.
    pub index: u64,
    /// After [`Operation::Replace`]: the new member votes, or will be promoted.
    pub will_vote: bool,
    /// After an addition or a replacement: the new member's incarnation. Otherwise it is 0.
    pub incarnation: u128,
}

impl Operated {
    /// Creates a result with the given log index.
    pub fn new(index: u64) -> Self {
        Self { index, will_vote: false, incarnation: 0 }
    }
}

impl PartialEq for Operated {
    fn eq(&self, other: &Self) -> bool {
        self.index == other.index
    }
}

/// The reason that a membership change or leadership transfer was rejected. The operation had no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// The node is not a member.
    #[error("node {node} is not a member of this cluster")]
    UnknownMember {
        /// The node.
        node: u64,
    },
    /// The node is already a member, either at a different address or in addition to the member it should replace.
    #[error(
        "node {node} is already a member; check the member list. Either the node is registered at a different \
         address, or it has already joined; in that case, remove the member it should replace (member remove)"
    )]
    AlreadyMember {
        /// The node.
        node: u64,
    },
    /// The node is already a member with a different data directory.
    #[error(
        "node {node} is already a member with another data directory; if the original directory is lost, replace \
         member {node} using the same id"
    )]
    OtherDirectory {
        /// The node.
        node: u64,
    },
    /// The change would remove the last voter.
    #[error("node {node} is the last voter; a cluster requires at least one voter")]
    LastVoter {
        /// The node.
        node: u64,
    },
    /// Too few of the remaining voters are reachable to form a quorum.
    #[error(
        "removing node {node} would leave {answering} of {voters} voters reachable, but a quorum requires {needed}; \
         restart or remove an unreachable voter first"
    )]
    QuorumLost {
        /// The node.
        node: u64,
        /// The number of remaining voters.
        voters: u64,
        /// The number of remaining voters that are reachable.
        answering: u64,
        /// The number of voters needed for a quorum.
        needed: u64,
    },
    /// The learner has not caught up with the leader's log.
    #[error("node {node} has replicated only {matched} of {last} entries; promote it once it has caught up")]
    NotCaughtUp {
        /// The learner.
        node: u64,
        /// The highest log index that the learner is known to have.
        matched: u64,
        /// The leader's last index.
        last: u64,
    },
    /// Another membership change is in progress.
    #[error("another membership change is in progress (entry {index}); retry when it has finished")]
    InProgress {
        /// Log index of that change's configuration entry.
        index: u64,
    },
    /// The membership would stay the same.
    #[error("there is nothing to change")]
    NoChange,
    /// The node does not support the cluster's feature level.
    #[error("node {node} supports feature level {offers}, but the cluster uses level {needs}; upgrade the node first")]
    TooOld {
        /// The node.
        node: u64,
        /// The highest feature level that the node supports.
        offers: u64,
        /// The cluster's feature level.
        needs: u64,
    },
    /// The new member cannot be reached at its address.
    #[error("cannot reach node {node} at {}: {}; start the node before you add it", crate::printable(.address), crate::printable(.why))]
    Unreachable {
        /// The node.
        node: u64,
        /// Its address.
        address: String,
        /// A description of the cause.
        why: String,
    },
    /// The new member belongs to another cluster.
    #[error(
        "node {node} at {} belongs to cluster {theirs}, not to this cluster ({ours}); restart that node with \
         an empty data directory, and with this cluster in --seeds or --join",
        crate::printable(.address)
    )]
    OtherCluster {
        /// The node.
        node: u64,
        /// Its address.
        address: String,
        /// The id of the node's cluster.
        theirs: String,
        /// The id of this cluster.
        ours: String,
    },
    /// A different node is running at the new member's address.
    #[error("the node at {} is node {found}, not node {node}", crate::printable(.address))]
    OtherNode {
        /// The node.
        node: u64,
        /// Its address.
        address: String,
        /// The id of the node found at that address.
        found: u64,
    },
    /// Leadership was not transferred.
    #[error("leadership was not transferred to node {node}: {why}")]
    NotTransferred {
        /// The target.
        node: u64,
        /// A description of the cause.
        why: String,
    },
    /// The operation is [pinned](Operation::pinned) to another data directory than the member has.
    #[error("node {node} was replaced or added again since the request was made; check the member list")]
    OtherIncarnation {
        /// The member.
        node: u64,
    },
}
