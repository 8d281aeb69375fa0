//! The `log_state` file: the log's identity, its start and its synced position.
//!
//! Payload of the slot file, little-endian: uuid u128, group u64 (0), first segment u64, purge boundary (term u64,
//! index u64), synced position (segment u64, offset u64), flags u64 (1: the log is in doubt).
//!
//! Versions that know no flags refuse to open a log that has one set.

use bytes::Bytes;
use d_engine_core::{Error, LogId, Reader, Result};

use crate::format::segment::Position;

pub(crate) const TAG: [u8; 4] = *b"logs";

/// The contents of the state file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogState {
    /// Seeds the checksums of the log.
    pub(crate) uuid: u128,
    /// Segments before this one are gone or about to be.
    pub(crate) first_segment: u64,
    /// The purge boundary.
    pub(crate) purged: LogId,
    /// Everything before this position is durable. Offset 0 of the first segment means that the segment may not exist
    /// yet.
    pub(crate) synced: Position,
    /// A damaged tail was discarded, and may have held acknowledged entries.
    pub(crate) is_in_doubt: bool,
}

impl LogState {
    /// The state of a log that has no segment yet.
    pub(crate) fn new(uuid: u128) -> Self {
        Self { uuid, first_segment: 1, purged: LogId::default(), synced: Position::new(1, 0), is_in_doubt: false }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.uuid.to_le_bytes().to_vec();
        let group = 0;
        for field in [
            group,
            self.first_segment,
            self.purged.term,
            self.purged.index,
            self.synced.segment,
            self.synced.offset,
            u64::from(self.is_in_doubt),
        ] {
            out.extend_from_slice(&u64::to_le_bytes(field));
        }
        out
    }

    pub(crate) fn decode(payload: &Bytes) -> Result<Self> {
        let mut reader = Reader::new(payload, "log state");
        let uuid = reader.u128()?;
        let group = reader.u64()?;
        let mut state = Self {
            uuid,
            first_segment: reader.u64()?,
            purged: LogId::new(reader.u64()?, reader.u64()?),
            synced: Position::new(reader.u64()?, reader.u64()?),
            is_in_doubt: false,
        };
        let flags = reader.u64()?;
        state.is_in_doubt = flags == 1;
        reader.finish()?;
        if group != 0 || flags > 1 {
            return Err(Error::unsupported("unknown fields in the log state (written by a newer version of d-engine)"));
        }
        Ok(state)
    }
}
