//! The active segment, which receives appends.

use std::sync::Arc;

use crate::format::segment::{Position, Seed, SegmentHeader, page_up};
use crate::vfs::VfsFile;

/// Space at the end of a segment that commands may not use, so that a new leader's no-op or a membership change still
/// fits when the disk is full. A short segment reserves a sixteenth of its length.
const RESERVE_BYTES_MAX: u64 = 256 << 10;

#[derive(Debug)]
pub(crate) struct Active {
    pub(crate) sequence: u64,
    pub(crate) file: Arc<dyn VfsFile>,
    /// Length of the file.
    pub(crate) length: u64,
    /// The offset of the first group of batches.
    pub(crate) start: u64,
    /// The end offset of the last batch.
    pub(crate) end: u64,
    pub(crate) seed: Seed,
}

impl Active {
    pub(crate) fn new(header: &SegmentHeader, file: Arc<dyn VfsFile>, end: u64) -> Self {
        let start = page_up(header.first_batch());
        Self { sequence: header.sequence, file, length: header.length, start, end, seed: header.seed() }
    }

    pub(crate) fn position(&self) -> Position {
        Position::new(self.sequence, self.end)
    }

    /// The maximum end offset of a batch. `commands` is whether the batch contains commands.
    pub(crate) fn room(&self, commands: bool) -> u64 {
        let reserve = if commands { RESERVE_BYTES_MAX.min(self.length / 16) } else { 0 };
        self.length - reserve
    }
}
