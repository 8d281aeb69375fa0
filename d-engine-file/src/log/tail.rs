//! Decides whether an interrupted write explains the first unreadable batch of a log. No I/O.
//!
//! An interrupted write leaves each sector either written or unchanged, in any order, and may fill a page with noise.
//! A batch that fails in another way may have been synced and acknowledged before it was damaged.
//!
//! An unchanged sector of a zero-filled segment is recognisable. In a recycled segment it can hold anything, so damage
//! shows only if it is a single bit, or if every sector that it could be in is known to be written.
//!
//! An entry has one checksum, so a sector in it that only looks unwritten excuses any wider damage in that entry.

use std::ops::Range;

use crate::format::batch::parts::{Failed, Parts, examine};
use crate::format::segment::{PAGE, SegmentHeader, page_up};

/// The largest unit that every disk writes atomically.
const SECTOR: usize = 512;

/// What follows the last intact batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tail {
    /// No trace of a write.
    Clean,
    /// A write that a crash interrupted, and that was therefore never acknowledged.
    Torn,
    /// A batch that may have been acknowledged.
    Damaged,
}

/// Classifies the bytes of a segment after `end`, the end of its last intact batch. `has_header` is whether they
/// include a valid batch header.
pub(crate) fn classify(segment: &[u8], header: &SegmentHeader, end: u64, has_header: bool) -> Tail {
    let rest = |range: Range<u64>| segment.get(range.start as usize..range.end as usize).unwrap_or_default();
    let is_damaged = |start: u64, expects_zeros: bool| {
        examine(segment, start as usize, header).is_some_and(|parts| {
            let batch = Unreadable { segment, expects_zeros, parts: &parts };
            parts.failed.iter().any(|failed| !batch.is_torn(failed))
        })
    };
    // The next batch follows directly, or starts a new page. In the first case, older versions let it run into that page.
    let is_padded = is_blank(rest(end..page_up(end)));
    if is_damaged(end, header.is_zero_filled) || is_damaged(page_up(end), header.is_zero_filled && is_padded) {
        Tail::Damaged
    } else if has_header || header.is_zero_filled && !is_zeros(rest(end..segment.len() as u64)) {
        Tail::Torn
    } else {
        Tail::Clean
    }
}

struct Unreadable<'a> {
    segment: &'a [u8],
    /// An unwritten sector would hold zeros.
    expects_zeros: bool,
    parts: &'a Parts,
}

impl Unreadable<'_> {
    fn is_torn(&self, failed: &Failed) -> bool {
        let mut sectors = (failed.bytes.start / SECTOR..failed.bytes.end.div_ceil(SECTOR)).map(|at| at * SECTOR);
        !failed.is_one_bit && sectors.any(|sector| self.may_be_unwritten(sector))
    }

    fn may_be_unwritten(&self, sector: usize) -> bool {
        if self.is_written(sector..sector + SECTOR) {
            return false;
        }
        let Range { start, end } = self.parts.batch;
        let own = &self.segment[sector.max(start)..end.min(sector + SECTOR)];
        !self.expects_zeros || is_blank(own) || self.is_noise(sector - sector % PAGE as usize)
    }

    fn is_written(&self, bytes: Range<usize>) -> bool {
        let written = &self.parts.written;
        let from = written.partition_point(|field| field.start < bytes.start);
        written.get(from).is_some_and(|field| field.end <= bytes.end)
    }

    /// A sector of random bytes has about 220 distinct values.
    fn is_noise(&self, page: usize) -> bool {
        let bytes = page..self.segment.len().min(page + PAGE as usize);
        let is_random = |sector: &[u8]| (0..=u8::MAX).filter(|value| sector.contains(value)).count() > 128;
        !self.is_written(bytes.clone()) && self.segment[bytes].chunks(SECTOR).all(is_random)
    }
}

/// Allows for one damaged byte, which is harmless in unused space.
fn is_blank(bytes: &[u8]) -> bool {
    bytes.iter().filter(|byte| **byte != 0).nth(1).is_none()
}

fn is_zeros(bytes: &[u8]) -> bool {
    const ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}
