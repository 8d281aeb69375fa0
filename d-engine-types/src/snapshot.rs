//! The portable snapshot format: sorted records in checksummed blocks. The same state produces the same bytes on every backend.
//!
//! This module reads and writes through `std::io` traits that the caller provides. It does not open or rename files, and syncs
//! only when the caller writes through [`Steady`]. The state machine defines what the records mean.
//!
//! # Format, version 1 (little-endian)
//!
//! ```text
//! header   magic "dengsnap" | version u16 | flags u16 | last included term u64 | index u64 | revision u64 | crc32
//! block    crc32 | kind u8 = 1 | flags u8 | reserved u16 | stored length u32 | raw length u32 | records u32 | body
//! …        body: key length u32 | value length u32 | key | value, in strictly ascending key order over the file
//! footer   crc32 | kind u8 = 2 | flags u8 | reserved u16 | stored length u32 | raw length u32 | 0 u32 | body
//!          body: records u64 | bytes u64 | SHA-256 of all record bytes | blocks u32 |
//!                per block: offset u64 | length u32 | records u32 | crc32
//! trailer  offset of the footer u64 | crc32 | magic "dengsend"
//! ```
//!
//! Each checksum covers the rest of its section. A block is at most 1 MiB including its header, unless it holds a single larger
//! record. A new block starts only when the next record does not fit, so the same records always produce the same file.
//!
//! If bit 0 of a block's flags is set, the body is one LZ4 block that decompresses to the raw length. A body is stored compressed
//! only if that makes it smaller, and the 1 MiB limit applies before compression. The footer is never compressed.
//!
//! The position and size of the magic bytes, version and checksum in the header never change, so a reader can distinguish a newer
//! version from corruption.

#[doc(hidden)]
pub mod local;
#[doc(hidden)]
pub mod manifest;
mod reader;
mod section;
mod sha256;
mod steady;
mod writer;

use std::io::{ErrorKind, Read, Seek, SeekFrom, Write};

pub use reader::SnapshotReader;
pub use steady::{Steady, SyncData};
pub use writer::{ChecksumWriter, SnapshotWriter};

use crate::codec::{Reader, checksum};
use crate::{Error, LogId, Result, SnapshotChecksum};
use section::{KIND_FOOTER, Section};

/// The maximum length of a block including its header, in bytes. A block with a single record may be longer.
pub const BLOCK_LEN_MAX: usize = 1 << 20;

const MAGIC: [u8; 8] = *b"dengsnap";
const END_MAGIC: [u8; 8] = *b"dengsend";
const VERSION: u16 = 1;
const HEADER_LEN: usize = 40;
const TRAILER_LEN: usize = 20;
const RECORD_HEADER_LEN: usize = 8;

/// The compression used for snapshot blocks. Readers need no setting, because each block records how it is stored. The digest
/// covers the uncompressed records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum SnapshotCompression {
    /// No compression. This is the fastest to write.
    #[default]
    None,
    /// LZ4, for each block that it makes smaller. This uses more CPU time to save disk space and network traffic.
    Lz4,
}

/// Identifies the state that a snapshot contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct SnapshotHeader {
    /// The last log entry whose effects are in the records.
    pub last_included: LogId,
    /// The state machine's revision.
    pub revision: u64,
}

impl SnapshotHeader {
    /// Creates a header.
    pub const fn new(last_included: LogId, revision: u64) -> Self {
        Self { last_included, revision }
    }

    fn encode(&self) -> [u8; HEADER_LEN] {
        let mut out = [0; HEADER_LEN];
        out[..8].copy_from_slice(&MAGIC);
        out[8..10].copy_from_slice(&VERSION.to_le_bytes());
        out[12..20].copy_from_slice(&self.last_included.term.to_le_bytes());
        out[20..28].copy_from_slice(&self.last_included.index.to_le_bytes());
        out[28..36].copy_from_slice(&self.revision.to_le_bytes());
        let sum = checksum(&[&out[..36]]);
        out[36..].copy_from_slice(&sum.to_le_bytes());
        out
    }

    fn decode(bytes: &[u8; HEADER_LEN]) -> Result<Self> {
        if bytes[..8] != MAGIC {
            return Err(Error::corrupt("snapshot header: invalid magic number; the file is not a d-engine snapshot"));
        }
        let mut reader = Reader::new(&bytes[8..], "snapshot header");
        let (version, flags) = (reader.u16()?, reader.u16()?);
        let header = Self::new(LogId::new(reader.u64()?, reader.u64()?), reader.u64()?);
        expect_checksum("snapshot header", reader.u32()?, checksum(&[&bytes[..36]]))?;
        if version != VERSION || flags != 0 {
            return Err(Error::unsupported(format!(
                "snapshot version {version} with flags {flags:04x}; this build supports only version {VERSION}"
            )));
        }
        Ok(header)
    }
}

/// The location of one block in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotBlock {
    /// Offset of its header in the file.
    pub offset: u64,
    /// Length with its header, in bytes.
    pub len: u32,
    /// Number of records.
    pub records: u32,
    /// The checksum in its header.
    pub checksum: u32,
}

/// The last section of a snapshot, with totals and the locations of the blocks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct SnapshotFooter {
    /// Number of records.
    pub records: u64,
    /// The total uncompressed size of the records, in bytes.
    pub bytes: u64,
    /// The SHA-256 of the uncompressed records. The same state has the same digest on every backend, regardless of the header and
    /// compression.
    pub digest: SnapshotChecksum,
    /// The blocks in file order.
    pub blocks: Vec<SnapshotBlock>,
}

impl SnapshotFooter {
    /// Reads and verifies the footer at the end of a complete snapshot. The blocks are not verified.
    ///
    /// # Errors
    /// Returns `Corrupt` for a corrupt or truncated file, `Unsupported` for a newer format, and `Io` if reading fails.
    pub fn read(input: &mut (impl Read + Seek)) -> Result<Self> {
        let seeking = |source| Error::io("seeking to the snapshot footer", source);
        let len = input.seek(SeekFrom::End(0)).map_err(seeking)?;
        let Some(trailer_at) = len.checked_sub(TRAILER_LEN as u64) else {
            return Err(Error::corrupt(format!(
                "snapshot: the file is only {len} bytes long, too short to contain a trailer"
            )));
        };
        input.seek(SeekFrom::Start(trailer_at)).map_err(seeking)?;
        let footer_at = decode_trailer(&read_array(input, trailer_at)?, trailer_at)?;
        input.seek(SeekFrom::Start(footer_at)).map_err(seeking)?;
        let section = Section::read(input, footer_at)?;
        if section.kind != KIND_FOOTER || footer_at + u64::from(section.len()) != trailer_at {
            return Err(Error::corrupt(format!(
                "snapshot: the trailer points to byte {footer_at}, but there is no valid footer at that offset"
            )));
        }
        Self::decode(&section.body)
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(52 + self.blocks.len() * 20);
        out.extend_from_slice(&self.records.to_le_bytes());
        out.extend_from_slice(&self.bytes.to_le_bytes());
        out.extend_from_slice(self.digest.as_ref());
        out.extend_from_slice(&(self.blocks.len() as u32).to_le_bytes());
        for block in &self.blocks {
            out.extend_from_slice(&block.offset.to_le_bytes());
            out.extend_from_slice(&block.len.to_le_bytes());
            out.extend_from_slice(&block.records.to_le_bytes());
            out.extend_from_slice(&block.checksum.to_le_bytes());
        }
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self> {
        let mut reader = Reader::new(bytes, "snapshot footer");
        let (records, bytes) = (reader.u64()?, reader.u64()?);
        let mut digest = [0; 32];
        digest.copy_from_slice(reader.take(32)?);
        let mut blocks = Vec::new();
        for _ in 0..reader.u32()? {
            let (offset, len) = (reader.u64()?, reader.u32()?);
            blocks.push(SnapshotBlock { offset, len, records: reader.u32()?, checksum: reader.u32()? });
        }
        reader.finish()?;
        Ok(Self { records, bytes, digest: SnapshotChecksum::new(digest), blocks })
    }
}

fn encode_trailer(footer_at: u64) -> [u8; TRAILER_LEN] {
    let mut out = [0; TRAILER_LEN];
    out[..8].copy_from_slice(&footer_at.to_le_bytes());
    out[8..12].copy_from_slice(&checksum(&[&footer_at.to_le_bytes()]).to_le_bytes());
    out[12..].copy_from_slice(&END_MAGIC);
    out
}

/// Where the footer is.
fn decode_trailer(bytes: &[u8; TRAILER_LEN], position: u64) -> Result<u64> {
    if bytes[12..] != END_MAGIC {
        return Err(Error::corrupt(format!(
            "snapshot: no trailer found at byte {position}; the file is truncated or corrupt"
        )));
    }
    let mut reader = Reader::new(bytes, "snapshot trailer");
    let footer_at = reader.u64()?;
    expect_checksum("snapshot trailer", reader.u32()?, checksum(&[&footer_at.to_le_bytes()]))?;
    Ok(footer_at)
}

fn expect_checksum(place: &str, expected: u32, found: u32) -> Result<()> {
    if expected == found {
        return Ok(());
    }
    Err(Error::corrupt(format!("{place}: checksum mismatch: expected {expected:08x}, found {found:08x}")))
}

fn read_array<const N: usize>(input: &mut impl Read, position: u64) -> Result<[u8; N]> {
    let mut out = [0; N];
    if read_up_to(input, &mut out)? < N {
        return Err(cut_short(position));
    }
    Ok(out)
}

/// Fills `out` as far as the input goes.
fn read_up_to(input: &mut impl Read, out: &mut [u8]) -> Result<usize> {
    let mut filled = 0;
    while filled < out.len() {
        match input.read(&mut out[filled..]) {
            Ok(0) => break,
            Ok(n) => filled += n,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(reading(error)),
        }
    }
    Ok(filled)
}

fn write_all(output: &mut impl Write, bytes: &[u8]) -> Result<()> {
    output.write_all(bytes).map_err(|source| Error::io("writing a snapshot", source))
}

fn reading(source: std::io::Error) -> Error {
    Error::io("reading a snapshot", source)
}

fn cut_short(position: u64) -> Error {
    Error::corrupt(format!("snapshot: truncated in the section that starts at byte {position}"))
}

#[cfg(test)]
mod tests;
