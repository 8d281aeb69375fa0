//! The outputs of the consensus core.

use d_engine_core::{Entry, HardState, LogId};

#[cfg(doc)]
use crate::Input;
use crate::{Append, Message, NodeId, Rejection};

/// An operation that the consensus core asks its caller to perform.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Action {
    /// Write to the local disk, in sequence number order.
    Write(Write),
    /// Send a message; it may be lost.
    Send {
        /// Receiver.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// Fill `append` with the entries up to index `last`, and send it. If an entry is missing or its term is not
    /// `entries_term`, send nothing and report [`Input::NotSent`].
    SendEntries {
        /// Receiver.
        to: NodeId,
        /// The message's term.
        term: u64,
        /// The message, without its entries.
        append: Append,
        /// Term of all the entries.
        entries_term: u64,
        /// Index of the last entry.
        last: u64,
    },
    /// Perform a snapshot task.
    Snapshot(SnapshotTask),
    /// Apply the entries up to `up_to`, which are committed and locally durable.
    Apply {
        /// Index of the last one.
        up_to: u64,
    },
    /// Deliver the response to a request.
    Answer(Answer),
    /// Remove the log's record that it is [in doubt](Input::LogInDoubt). Nothing waits for this.
    ClearDoubt,
}

/// A disk write. Its steps are, in order: save the hard state, purge, truncate, append. All writes form one sequence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Write {
    /// The sequence number. Numbers are consecutive.
    pub seq: u64,
    /// The hard state to save, if it changed.
    pub hard_state: Option<HardState>,
    /// Purge the log up to this entry. If the log does not contain the entry, purge all of it.
    pub purge: Option<LogId>,
    /// Remove the entries from this index on before appending.
    pub replace_from: Option<u64>,
    /// Entries to append.
    pub entries: Vec<Entry>,
}

/// A snapshot operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotTask {
    /// Send the newest snapshot to a follower that needs purged entries. Report the result with
    /// [`Input::SnapshotSent`].
    Send {
        /// Receiver.
        to: NodeId,
        /// The replication session, echoed in the result.
        session: u64,
        /// This leader's term.
        term: u64,
    },
    /// Install a received snapshot in the state machine, after the entries already sent to it. Report the result with
    /// [`Input::SnapshotInstalled`] or [`Input::StorageFailed`]. A write that purges the log follows, and the
    /// installation marker may be cleared once that write is durable.
    Install {
        /// The last entry in the snapshot.
        last_included: LogId,
    },
    /// Delete a received snapshot that is not needed.
    Discard {
        /// The last entry in the snapshot.
        last_included: LogId,
    },
}

/// The response to a request. Each request gets exactly one, unless the node fails. The result of an accepted proposal
/// becomes known when its index is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The proposal was appended to the log. It may still be overwritten, which becomes known when its index is
    /// applied.
    Accepted {
        /// The caller's request id.
        id: u64,
        /// The id of its log entry.
        at: LogId,
    },
    /// The read may be served once the state machine has applied `index`.
    ReadReady {
        /// The caller's request id.
        id: u64,
        /// The read index.
        index: u64,
    },
    /// A membership change has committed.
    Changed {
        /// The caller's request id.
        id: u64,
        /// The index of its final configuration.
        index: u64,
    },
    /// This node is no longer the leader, and the outcome of the membership change is unknown.
    Lost {
        /// The caller's request id.
        id: u64,
    },
    /// This node stepped down after it told the target to campaign, or it is itself the target.
    Transferred {
        /// The caller's request id.
        id: u64,
    },
    /// The request was rejected, and will never take effect.
    Rejected {
        /// The caller's request id.
        id: u64,
        /// The reason.
        why: Rejection,
    },
}
