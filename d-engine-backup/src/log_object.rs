//! The format of a log object: consecutive committed entries, and the times at which they were applied.
//!
//! ```text
//! magic "denglogs" | version u16 = 1 | cluster u128 | first index u64 | last index u64
//! number of marks u32 | for each: time u64, Unix milliseconds | index u64
//! blocks, each: uncompressed length u32 | length u32 | LZ4 block of entries, each: length u32 | Entry::encode()
//! SHA-256 of all bytes before it
//! ```
//!
//! The second half of the marks repeats the indexes of the first with their lower bounds, in which the highest bit is set. Version 0.3.1
//! writes no such half, and reads past it as times in the far future.
//!
//! Numbers are little-endian. The magic, the version and the checksum keep their places in every version.
//!
//! The fuzz targets include this file, so it must not use the rest of this crate.

use bytes::Bytes;
use d_engine::state_machine::{Entry, Error, Reader, Result, SnapshotChecksum};

const MAGIC: [u8; 8] = *b"denglogs";
const VERSION: u16 = 1;
const LOWER_BOUND: u64 = 1 << 63;
const CHECKSUM_LEN: usize = 32;
/// LZ4 cannot compress by more than this factor.
const EXPANSION_MAX: usize = 255;

/// States that the entries up to `index` had been applied by `time_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) time_ms: u64,
    pub(crate) index: u64,
    /// The entries since the previous mark were committed after this time, which is 0 if it is unknown. `None` if 0.3.1 wrote the mark.
    pub(crate) after_ms: Option<u64>,
}

/// A decoded log object, which has at least one entry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LogObject {
    pub(crate) cluster: u128,
    pub(crate) marks: Vec<Mark>,
    pub(crate) entries: Vec<Entry>,
}

impl LogObject {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        let (body, sum) = bytes.split_at(bytes.len().saturating_sub(CHECKSUM_LEN));
        if SnapshotChecksum::of(body).as_ref() != sum {
            return Err(Error::corrupt("the contents do not match their checksum"));
        }
        let mut reader = Reader::new(body, "log object");
        if reader.take(MAGIC.len())? != MAGIC {
            return Err(Error::corrupt("the object does not start with the signature of a log object"));
        }
        let version = reader.u16()?;
        if version != VERSION {
            return Err(Error::unsupported(format!(
                "log object version {version}; this build supports only version {VERSION}. Use a newer version of d-engine"
            )));
        }
        let (cluster, first, last) = (reader.u128()?, reader.u64()?, reader.u64()?);
        let mut marks = Vec::new();
        for _ in 0..reader.u32()? {
            marks.push(Mark { time_ms: reader.u64()?, index: reader.u64()?, after_ms: None });
        }
        let marks = with_lower_bounds(&marks).unwrap_or(marks);
        let mut entries = Vec::new();
        while !reader.rest().is_empty() {
            decode_block(&mut reader, &mut entries)?;
        }
        let indexes = first..=last;
        if entries.is_empty()
            || !entries.iter().map(|entry| entry.index).eq(indexes.clone())
            || !marks.iter().all(|mark| indexes.contains(&mark.index))
        {
            return Err(Error::corrupt(format!("the contents are not the entries {first} to {last}")));
        }
        Ok(Self { cluster, marks, entries })
    }
}

fn with_lower_bounds(stored: &[Mark]) -> Option<Vec<Mark>> {
    let (marks, bounds) = stored.split_at(stored.len() / 2);
    let join = |(mark, bound): (&Mark, &Mark)| {
        let after_ms = bound.time_ms.checked_sub(LOWER_BOUND).filter(|_| bound.index == mark.index)?;
        Some(Mark { after_ms: Some(after_ms), ..*mark })
    };
    (marks.len() == bounds.len()).then(|| marks.iter().zip(bounds).map(join).collect())?
}

fn decode_block(reader: &mut Reader<'_>, entries: &mut Vec<Entry>) -> Result<()> {
    let (len, compressed) = (reader.u32()? as usize, reader.bytes()?);
    let block = (len <= compressed.len().saturating_mul(EXPANSION_MAX))
        .then(|| lz4_flex::block::decompress(compressed, len).ok())
        .flatten();
    let block = Bytes::from(block.ok_or_else(|| Error::corrupt("a block cannot be decompressed"))?);
    let mut reader = Reader::new(&block, "block of a log object");
    while !reader.rest().is_empty() {
        entries.push(Entry::decode(block.slice_ref(reader.bytes()?))?);
    }
    Ok(())
}

/// Collects consecutive entries, and compresses them as they arrive.
#[derive(Debug)]
pub(crate) struct Builder {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The size of the entries before compression.
    pub(crate) len: usize,
    blocks: Vec<u8>,
}

impl Builder {
    /// Begins an object whose first entry follows `index`.
    pub(crate) fn after(index: u64) -> Self {
        Self { first: index + 1, last: index, len: 0, blocks: Vec::new() }
    }

    /// Appends the entries as one block.
    pub(crate) fn push(&mut self, entries: &[Entry]) -> Result<()> {
        Entry::check_contiguous(self.last + 1, entries)?;
        let mut block = Vec::with_capacity(entries.iter().map(|entry| 4 + entry.encoded_len()).sum());
        entries.iter().for_each(|entry| put_bytes(&mut block, entry.encoded()));
        self.blocks.extend((block.len() as u32).to_le_bytes());
        put_bytes(&mut self.blocks, &lz4_flex::block::compress(&block));
        self.last += entries.len() as u64;
        self.len += block.len();
        Ok(())
    }

    pub(crate) fn finish(self, cluster: u128, marks: &[Mark]) -> Vec<u8> {
        let mut head = MAGIC.to_vec();
        head.extend(VERSION.to_le_bytes());
        head.extend(cluster.to_le_bytes());
        head.extend([self.first, self.last].into_iter().flat_map(u64::to_le_bytes));
        let bounds = marks.iter().filter_map(|mark| Some([mark.after_ms? | LOWER_BOUND, mark.index]));
        let marks: Vec<_> = marks.iter().map(|mark| [mark.time_ms, mark.index]).chain(bounds).collect();
        head.extend((marks.len() as u32).to_le_bytes());
        head.extend(marks.into_iter().flatten().flat_map(u64::to_le_bytes));
        let mut out = self.blocks;
        out.reserve_exact(head.len() + CHECKSUM_LEN);
        out.splice(..0, head);
        let sum = SnapshotChecksum::of(&out);
        out.extend_from_slice(sum.as_ref());
        out
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend((bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}
