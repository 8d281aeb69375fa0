//! Types for snapshot transfers, from a leader to another node and from a node to a client.

use async_trait::async_trait;
use bytes::Bytes;
use d_engine_core::{LogId, SnapshotChecksum, SnapshotMetadata};

use crate::PartNames;

/// A snapshot that a leader offers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotOffer {
    /// The leader.
    pub from: u64,
    /// Its term.
    pub term: u64,
    /// Its last entry, membership, size and checksum.
    pub metadata: SnapshotMetadata,
    /// SHA-256 of the file.
    pub digest: SnapshotChecksum,
}

/// The answer to an offer.
pub enum SnapshotAnswer {
    /// The receiver has this state already.
    Held(LogId),
    /// The receiver accepts the file.
    Accepted(Box<dyn SnapshotSink>),
}

/// The receiving end of a snapshot, on this node or another one. Dropping it ends the transfer; the receiver keeps the
/// bytes that it has for the next offer of the same snapshot.
#[async_trait]
pub trait SnapshotSink: Send {
    /// The offset of the first byte to send.
    fn offset(&self) -> u64;

    /// Writes the next chunk, which begins at `offset`; waits while the receiver is slow.
    ///
    /// # Errors
    /// In plain words why the transfer has ended.
    async fn write(&mut self, offset: u64, chunk: Bytes) -> Result<(), String>;

    /// Ends the transfer after the last chunk: the receiver verifies and installs the snapshot. Gives the snapshot's
    /// last entry if the receiver's state includes it then.
    ///
    /// # Errors
    /// In plain words why the receiver did not install it.
    async fn finish(self: Box<Self>) -> Result<Option<LogId>, String>;
}

/// The header of a snapshot, which a node sends before the data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotHead {
    /// The node that took the snapshot.
    pub node: u64,
    /// The snapshot's last entry, membership, size and checksum.
    pub metadata: SnapshotMetadata,
    /// SHA-256 of the file.
    pub digest: SnapshotChecksum,
}

/// A source from which a snapshot is read in chunks, at a rate set by the sending node.
#[async_trait]
pub trait SnapshotSource: Send {
    /// Returns the snapshot's header.
    fn head(&self) -> SnapshotHead;

    /// Returns the backend and the state machine of the node that took the snapshot. A wrapper should forward this call.
    fn part_names(&self) -> PartNames {
        PartNames::default()
    }

    /// Returns the next chunk of at most [`SNAPSHOT_CHUNK_LEN_MAX`](crate::SNAPSHOT_CHUNK_LEN_MAX) bytes, or `None`
    /// after the last chunk.
    ///
    /// # Errors
    /// Returns a description of the cause if the chunk cannot be read.
    async fn next(&mut self) -> Result<Option<Bytes>, String>;
}
