//! Finds which checksummed parts of an unreadable batch fail, and which of its bytes have certainly been written.

use std::ops::Range;

use super::{FLAG_LZ4, HEADER_LEN, MAGIC, RECORD_LEN, header_at, own_checksum, parse_header, parse_record};
use crate::format::segment::SegmentHeader;

const CHECKSUM_LEN: usize = 4;

/// The state of a batch. All offsets are relative to its segment.
#[derive(Debug)]
pub(crate) struct Parts {
    /// The batch, or only its header if that is invalid.
    pub(crate) batch: Range<usize>,
    pub(crate) failed: Vec<Failed>,
    /// Fields with values that the file's previous contents cannot have had, in order.
    pub(crate) written: Vec<Range<usize>>,
}

/// A header, a record table, an entry or compressed data that fails its checksum.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) bytes: Range<usize>,
    /// Flipping a single bit would make it valid.
    pub(crate) is_one_bit: bool,
}

/// Examines the batch at `start`. Returns `None` if it does not fit in the segment.
pub(crate) fn examine(segment: &[u8], start: usize, owner: &SegmentHeader) -> Option<Parts> {
    let seed = owner.seed();
    let table = start + HEADER_LEN;
    let bytes = segment.get(start..table)?;
    let Some(header) = header_at(segment, start as u64, &seed) else {
        let syndrome = seed.checksum(&bytes[8..]) ^ own_checksum(&bytes[4..]);
        let magic = own_checksum(bytes) ^ u32::from_le_bytes(MAGIC);
        let is_one_bit = if magic == 0 { is_one_bit(syndrome, HEADER_LEN - 8) } else { syndrome == 0 };
        let place = parse_header(bytes).ok()?.place;
        let is_own = (place.position, place.synced.segment) == (start as u64, owner.sequence);
        let written = is_own.then_some(start + 32..start + 56).into_iter().collect();
        return Some(Parts { batch: start..table, failed: vec![Failed { bytes: start..table, is_one_bit }], written });
    };
    let end = start.checked_add(header.length as usize).filter(|end| *end <= segment.len())?;
    let data = Some(table + RECORD_LEN * header.records as usize).filter(|data| *data <= end)?;
    let mut parts = Parts { batch: start..end, failed: Vec::new(), written: Vec::new() };
    parts.written.push(start + 4..start + 8);
    if !parts.check(table..data, seed.checksum(&segment[table..data]) ^ header.table_sum) {
        return Some(parts);
    }
    let records = || segment[table..data].chunks_exact(RECORD_LEN).filter_map(|record| parse_record(record).ok());
    let sums = records().zip((table + 4..).step_by(RECORD_LEN)).filter(|((len, ..), _)| *len > 0);
    parts.written.extend(sums.map(|(_, at)| at..at + CHECKSUM_LEN));
    if header.flags & FLAG_LZ4 != 0 {
        let (sum, block) = segment[data..end].split_first_chunk::<CHECKSUM_LEN>()?;
        parts.check(data..end, seed.checksum(block) ^ u32::from_le_bytes(*sum));
        return Some(parts);
    }
    let mut at = data;
    for (len, sum, ..) in records().filter(|(len, ..)| *len > 0) {
        let entry = at..at + len as usize;
        at = entry.end;
        let (own, rest) = segment[..end].get(entry.clone())?.split_first_chunk::<CHECKSUM_LEN>()?;
        let (own, found) = (u32::from_le_bytes(*own), d_engine_core::checksum(&[rest]));
        if own == sum {
            parts.written.push(entry.start..entry.start + CHECKSUM_LEN);
        }
        parts.check(entry, if found == sum { own ^ sum } else { found ^ sum });
    }
    Some(parts)
}

impl Parts {
    /// Records a part whose computed and stored checksums differ by `syndrome`. Returns whether it is valid.
    fn check(&mut self, bytes: Range<usize>, syndrome: u32) -> bool {
        if syndrome != 0 {
            self.failed.push(Failed { is_one_bit: is_one_bit(syndrome, bytes.len()), bytes });
        }
        syndrome == 0
    }
}

/// Whether one flipped bit, in `len` bytes or in their CRC-32, changes the checksum by `syndrome`.
///
/// A CRC is linear, so running it backwards from the syndrome reaches a single bit at the flipped position. Other
/// changes pass with a probability of `8 * len / 2^32`.
fn is_one_bit(mut syndrome: u32, len: usize) -> bool {
    const POLYNOMIAL: u32 = 0xedb8_8320;
    if syndrome.is_power_of_two() {
        return true;
    }
    (0..8 * len).any(|_| {
        syndrome = if syndrome >> 31 == 1 { ((syndrome ^ POLYNOMIAL) << 1) | 1 } else { syndrome << 1 };
        syndrome == 1
    })
}
