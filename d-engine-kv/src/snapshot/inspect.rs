//! Summarises the contents of a portable snapshot, for operators.

use std::io::Read;

use d_engine_core::snapshot::SnapshotReader;
use d_engine_core::{LogId, Result, SnapshotChecksum};

use crate::app::Summary;
use crate::snapshot::portable::Content;

/// A summary of a portable snapshot of the key-value state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotContent {
    /// The id of the last entry that the snapshot reflects.
    pub last_applied: LogId,
    /// The store's revision.
    pub revision: u64,
    /// The number of keys.
    pub keys: u64,
    /// The number of active leases.
    pub leases: u64,
    /// The number of open sessions.
    pub sessions: u64,
    /// The number of access control users.
    pub users: u64,
    /// Whether access control is on.
    pub access_is_on: bool,
    /// The total uncompressed size of the records, in bytes.
    pub bytes: u64,
    /// The SHA-256 of the records. The same state has the same digest on every backend.
    pub digest: SnapshotChecksum,
}

impl SnapshotContent {
    /// Reads a whole snapshot and verifies every block and record, without installing it.
    ///
    /// # Errors
    /// Returns `Corrupt` if the input is corrupt or is not a portable snapshot, `Unsupported` if a newer version wrote it, and
    /// `Io` if reading fails.
    pub fn read(input: impl Read) -> Result<Self> {
        Self::read_with_app(input).map(|(content, _)| content)
    }

    /// Like [`read`](Self::read), and also returns the application that the snapshot belongs to, if any.
    ///
    /// # Errors
    /// The same as for [`read`](Self::read).
    pub fn read_with_app(input: impl Read) -> Result<(Self, Option<Summary>)> {
        let mut reader = SnapshotReader::new(input)?;
        let mut content = Content::default();
        while let Some((key, value)) = reader.next_record()? {
            content.take_in(&key, value)?;
        }
        content.check()?;
        let header = reader.header();
        let footer = reader.footer().cloned().unwrap_or_default();
        let summary = Self {
            last_applied: header.last_included,
            revision: header.revision,
            keys: content.keys,
            leases: content.tables.leases.iter().count() as u64,
            sessions: content.tables.sessions.len() as u64,
            users: content.tables.access.users().count() as u64,
            access_is_on: content.tables.access.is_on(),
            bytes: footer.bytes,
            digest: footer.digest,
        };
        Ok((summary, content.tables.app.as_ref().map(Summary::of)))
    }
}
