//! Verifies a whole log, to find damage that opening it does not check for. Never writes.

use std::sync::Arc;

use d_engine_core::{LogId, Result};

use crate::format::seal::Seal;
use crate::format::segment::{FIRST_BATCH, Position};
use crate::log::index::{LogIndex, Segment};
use crate::log::replay::{Scan, read_header};
use crate::log::wal::WalDir;
use crate::vfs::VfsFile;

/// Statistics of a verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct LogCheck {
    /// The number of segments.
    pub segments: u64,
    /// The number of batches, one per write call.
    pub batches: u64,
    /// The number of entries, including those that were later removed or replaced.
    pub entries: u64,
    /// The number of bytes in use in the segments.
    pub bytes: u64,
}

/// A reference to a segment's file, which prevents it from being recycled.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    sequence: u64,
    file: Arc<dyn VfsFile>,
    end: u64,
}

impl SegmentFile {
    pub(crate) fn of(segment: &Segment) -> Self {
        Self { sequence: segment.sequence, file: Arc::clone(&segment.file), end: segment.end }
    }
}

/// Verifies these segments, the last of which ends at `last`.
pub(crate) fn verify(wal: &WalDir, uuid: u128, segments: &[SegmentFile], last: Position) -> Result<LogCheck> {
    let mut check = LogCheck::default();
    // The seal computed from the previous segment's batches.
    let mut expected: Option<Seal> = None;
    for SegmentFile { sequence, file, end } in segments {
        let end = if *sequence == last.segment { last.offset } else { *end };
        let header = read_header(wal, Some(uuid), *sequence, file.as_ref())?;
        let scan = Scan { wal, header: &header, seed: header.seed() };
        let mut index = LogIndex::new(header.previous, 0);
        index.push_segment(*sequence, Arc::clone(file), 0);
        scan.all_batches(&mut index, file.as_ref(), end, header.previous.index, &mut |batch| {
            check.batches += u64::from(batch.seal.is_none());
            check.entries += batch.change.entries.len() as u64;
            let (Some(found), Some(expected)) = (&batch.seal, expected.take()) else { return Ok(()) };
            check_seal(&scan, &Seal::decode(found)?, expected)
        })?;
        check.segments += 1;
        check.bytes += end;
        expected = index.seal(end, LogId::default());
    }
    Ok(check)
}

/// Compares the seal stored in the segment of `scan` with the one computed from the previous segment's batches.
pub(crate) fn check_seal(scan: &Scan<'_>, found: &Seal, mut expected: Seal) -> Result<()> {
    expected.clip_like(found);
    if *found == expected {
        return Ok(());
    }
    let why = format!("the seal record of segment {} does not match the segment's batches", found.sequence);
    Err(scan.corrupt(FIRST_BATCH, &why, found.first, scan.header.previous.index))
}
