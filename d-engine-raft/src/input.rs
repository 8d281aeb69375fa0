//! The inputs of the consensus core.

use bytes::Bytes;
use d_engine_core::{LogId, Membership};

use crate::{Change, Lineage, Message, NodeId};

/// An input to the consensus core.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Input {
    /// A message from another replica.
    Message {
        /// The sender.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// A client's command.
    Propose {
        /// The caller's request id, echoed in the response.
        id: u64,
        /// The command.
        command: Bytes,
    },
    /// Append a no-op that carries `data`. It is accepted or rejected like a proposal, but no state machine sees it.
    Mark {
        /// The caller's request id, echoed in the response.
        id: u64,
        /// The payload.
        data: Bytes,
    },
    /// A client asks for a linearizable read index.
    Read {
        /// The caller's request id, echoed in the response.
        id: u64,
        /// Allows a leader with a valid lease to skip the confirmation round. This relies on bounded clock drift.
        by_lease: bool,
    },
    /// Change the membership.
    ChangeMembership {
        /// The caller's request id, echoed in the response.
        id: u64,
        /// The index of the configuration that the change is based on. The change is rejected if that is no longer
        /// current.
        base: Option<u64>,
        /// What to change.
        change: Change,
    },
    /// Transfer leadership to a voter.
    Transfer {
        /// The caller's request id, echoed in the response.
        id: u64,
        /// The voter.
        to: NodeId,
    },
    /// All writes up to `seq` are durable.
    Persisted {
        /// The sequence number of a [`Write`](crate::Write).
        seq: u64,
    },
    /// The storage or the state machine failed, so the node stops participating.
    StorageFailed {
        /// A human-readable cause.
        why: String,
    },
    /// A write was refused for lack of space before it changed anything. It and all later writes wait, in order. Once
    /// there is space, report [`Input::StorageFreed`] and then [`Input::Persisted`].
    StorageFull {
        /// A human-readable cause.
        why: String,
    },
    /// The writes that were waiting for space have resumed.
    StorageFreed,
    /// The state machine has applied everything up to `index`.
    Applied {
        /// Index of an entry.
        index: u64,
    },
    /// A snapshot of this node's state is durable and verified.
    SnapshotMade {
        /// The last entry in the snapshot.
        last_included: LogId,
    },
    /// Keep the log from `from` on, even if a snapshot covers it. This replaces the previous hold, and does not survive a
    /// restart. Installing a leader's snapshot and [`Input::PurgeDamaged`] override it.
    Retain {
        /// The first index to keep, or `None` to release the hold.
        from: Option<u64>,
    },
    /// Purge unreadable entries, even if a follower or a hold needs them. Followers then get a snapshot instead.
    ///
    /// This does nothing unless entry `last` is applied and the snapshot covers it.
    PurgeDamaged {
        /// The last damaged entry.
        last: u64,
        /// The last entry of a durable, verified snapshot of this node's state.
        snapshot: LogId,
    },
    /// The transfer of a snapshot ended.
    SnapshotSent {
        /// Its receiver.
        to: NodeId,
        /// As in [`SnapshotTask::Send`](crate::SnapshotTask::Send).
        session: u64,
        /// The snapshot's last entry if the receiver now has that state, or `None` to retry.
        installed: Option<LogId>,
    },
    /// A snapshot from a leader has been received, verified and stored durably.
    SnapshotReceived {
        /// The leader.
        from: NodeId,
        /// Its term.
        term: u64,
        /// The last entry in the snapshot.
        last_included: LogId,
        /// The configuration as of that entry.
        membership: Membership,
    },
    /// The result of [`SnapshotTask::Install`](crate::SnapshotTask::Install).
    SnapshotInstalled {
        /// The last entry in the snapshot, as in the task.
        last_included: LogId,
        /// False if the file was invalid, in which case the old state is unchanged.
        ok: bool,
    },
    /// A message of [`Action::SendEntries`](crate::Action::SendEntries) could not be filled.
    NotSent {
        /// Its receiver.
        to: NodeId,
        /// Its session.
        session: u64,
        /// If the message was too large, how many of its entries would have fit.
        fitting: Option<u64>,
    },
    /// The handshake with a peer succeeded.
    PeerHello {
        /// The peer.
        from: NodeId,
        /// The incarnation of its data directory.
        incarnation: u128,
        /// The highest feature level that it supports.
        feature_level: u32,
    },
    /// The connection to a peer broke, so messages in flight may be lost.
    Unreachable {
        /// The peer.
        to: NodeId,
    },
    /// More bytes have arrived of a message that is still incomplete. On a slow link, heartbeats queue behind such a message.
    Receiving {
        /// The sender.
        from: NodeId,
    },
    /// The deadline from [`Raft::poll_timeout`](crate::Raft::poll_timeout) has passed.
    Timeout,
    /// The log discarded a damaged tail, which may have held acknowledged entries. This must be the first input after
    /// every start, until [`Action::ClearDoubt`](crate::Action::ClearDoubt) is performed.
    LogInDoubt,
    /// The data directory is a copy, so it may have forgotten entries, terms and votes. This takes the place of
    /// [`LogInDoubt`](Input::LogInDoubt) at every start, until [`Status::doubt`](crate::Status::doubt) has ended.
    ///
    /// It has no effect on a directory that is not formed. The runtime must give such a copy a new incarnation.
    Copy,
    /// Purge entries that were kept for followers. A follower that needs entry `last` then gets a snapshot instead.
    ///
    /// This is like [`Input::PurgeDamaged`], but it respects the hold.
    Purge {
        /// The last entry that is no longer kept for followers.
        last: u64,
        /// The last entry of a durable, verified snapshot of this node's state.
        snapshot: LogId,
    },
    /// The [`Status::lineage`](crate::Status::lineage) of an earlier run on this data directory, however old, or the default if none
    /// was recorded. Pass it before any message or timeout. A replica that does not get it neither tracks nor announces a lineage.
    RecordedLineage(Lineage),
    /// A leader has reported a forwarded command as applied, so a follower need not wait to be told that it is committed. This has
    /// no effect unless the follower and its leader form a quorum.
    Committed {
        /// The command's entry. Passing one that is not committed breaks safety.
        at: LogId,
    },
}
