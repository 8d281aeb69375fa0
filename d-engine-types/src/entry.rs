//! A Raft log entry, and its versioned, checksummed encoding.
//!
//! Adaptors store the output of [`Entry::encode`] and read it back with [`Entry::decode`]. They never serialise the
//! fields themselves, so adding a field breaks none of them.

use std::fmt;

use bytes::{Bytes, BytesMut};

use crate::codec::{Reader, checksum};
use crate::{Error, Result};

/// The position of an entry in the log (§5.3 of the Raft paper). Indexes start at 1, and the default value precedes the first
/// entry.
///
/// Ids are ordered by term, then by index, which is how logs are compared in elections (§3.6.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogId {
    /// Term of the leader that created the entry.
    pub term: u64,
    /// Index in the log.
    pub index: u64,
}

impl LogId {
    /// The id of the entry at `index` that was created in `term`.
    pub const fn new(term: u64, index: u64) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

/// The kind of a log entry. This enum is deliberately exhaustive, so that adding a kind forces every match to handle it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum EntryKind {
    /// A command for the state machine.
    Command,
    /// An empty entry that a new leader appends so that it can commit (§3.6.2, §6.4).
    Noop,
    /// A [`Membership`](crate::Membership), which bootstraps the cluster or changes its members, feature level or settings.
    Membership,
}

/// The length of an encoded entry's header, in bytes.
pub const ENTRY_HEADER_LEN: usize = 28;
const ENTRY_VERSION: u8 = 1;

/// One entry of the Raft log.
///
/// An entry is encoded once, when it is created. The same bytes are then cached, sent and stored, and `data` is a slice of them.
/// Cloning is cheap and copies no bytes.
#[derive(Clone)]
#[non_exhaustive]
pub struct Entry {
    /// Index in the log.
    pub index: u64,
    /// Term in which the entry was created.
    pub term: u64,
    /// The kind of entry.
    pub kind: EntryKind,
    /// The command or membership; empty for a no-op.
    pub data: Bytes,
    encoded: Bytes,
}

impl Entry {
    /// Creates and encodes an entry.
    pub fn new(index: u64, term: u64, kind: EntryKind, data: impl AsRef<[u8]>) -> Self {
        let data = data.as_ref();
        let mut buffer = BytesMut::with_capacity(ENTRY_HEADER_LEN + data.len());
        Self::put(&mut buffer, index, term, kind, data);
        Self::of_bytes(index, term, kind, buffer.freeze())
    }

    /// Appends an entry's bytes.
    pub(crate) fn put(buffer: &mut BytesMut, index: u64, term: u64, kind: EntryKind, data: &[u8]) {
        let mut header = [0u8; ENTRY_HEADER_LEN];
        header[4] = ENTRY_VERSION;
        header[5] = kind.to_byte();
        header[8..12].copy_from_slice(&(data.len() as u32).to_le_bytes());
        header[12..20].copy_from_slice(&term.to_le_bytes());
        header[20..28].copy_from_slice(&index.to_le_bytes());
        let begin = buffer.len();
        buffer.extend_from_slice(&header);
        buffer.extend_from_slice(data);
        // In one piece: short ones miss the processor's instructions for checksums.
        let (sum, rest) = buffer[begin..].split_at_mut(4);
        sum.copy_from_slice(&checksum(&[rest]).to_le_bytes());
    }

    /// The entry of its bytes, which are known to be these.
    pub(crate) fn of_bytes(index: u64, term: u64, kind: EntryKind, encoded: Bytes) -> Self {
        Self { index, term, kind, data: encoded.slice(ENTRY_HEADER_LEN..), encoded }
    }

    /// Position and term of the entry.
    pub fn id(&self) -> LogId {
        LogId::new(self.term, self.index)
    }

    /// Checks that the entries have consecutive indexes starting at `first`.
    ///
    /// # Errors
    /// Returns `NotContiguous` with the first unexpected index.
    pub fn check_contiguous(first: u64, entries: &[Self]) -> Result<()> {
        match (first..).zip(entries).find(|(expected, entry)| entry.index != *expected) {
            None => Ok(()),
            Some((expected, entry)) => Err(Error::NotContiguous { expected, found: entry.index }),
        }
    }

    /// Returns the bytes to store and send. Version 1 is little-endian `crc32 | version u8 | kind u8 | flags u16 | len u32 | term
    /// u64 | index u64 | data`. The checksum covers everything after it.
    pub fn encode(&self) -> Bytes {
        self.encoded.clone()
    }

    /// The bytes of [`Entry::encode`], borrowed.
    pub fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    /// Length of [`Entry::encode`] in bytes.
    pub fn encoded_len(&self) -> usize {
        self.encoded.len()
    }

    /// Decodes and verifies exactly one entry, keeping `bytes` without copying them.
    ///
    /// # Errors
    /// Returns `Corrupt` if a length or the checksum does not match, and `Unsupported` for a newer version.
    pub fn decode(bytes: Bytes) -> Result<Self> {
        let mut reader = Reader::new(&bytes, "entry");
        let sum = reader.u32()?;
        let version = reader.u8()?;
        let kind = reader.u8()?;
        let flags = reader.u16()?;
        let len = reader.u32()? as usize;
        let term = reader.u64()?;
        let index = reader.u64()?;
        if reader.rest().len() != len {
            return Err(Error::corrupt(format!(
                "entry {term}.{index}: expected {len} bytes, found {}",
                reader.rest().len()
            )));
        }
        let found = checksum(&[&bytes[4..]]);
        if found != sum {
            return Err(Error::corrupt(format!(
                "entry {term}.{index}: checksum mismatch: expected {sum:08x}, found {found:08x}"
            )));
        }
        if version != ENTRY_VERSION || flags != 0 {
            return Err(Error::unsupported(format!(
                "entry version {version} with flags {flags:04x}; this build supports only version {ENTRY_VERSION}"
            )));
        }
        let kind = EntryKind::from_byte(kind)?;
        Ok(Self { index, term, kind, data: bytes.slice(ENTRY_HEADER_LEN..), encoded: bytes })
    }
}

impl EntryKind {
    /// Returns the byte that represents this kind on disk and on the wire.
    pub const fn to_byte(self) -> u8 {
        match self {
            Self::Command => 0,
            Self::Noop => 1,
            Self::Membership => 2,
        }
    }

    /// Decodes a byte produced by [`EntryKind::to_byte`].
    pub fn from_byte(byte: u8) -> Result<Self> {
        match byte {
            0 => Ok(Self::Command),
            1 => Ok(Self::Noop),
            2 => Ok(Self::Membership),
            other => Err(Error::unsupported(format!(
                "unknown entry kind {other} \
                (written by a newer version of d-engine)"
            ))),
        }
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl Eq for Entry {}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Entry({} {:?} {} bytes)", self.id(), self.kind, self.data.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_bytes_of_version_1_stay_readable() {
        let golden: Vec<u8> = Entry::new(5, 2, EntryKind::Command, b"abc").encode().to_vec();
        assert_eq!(
            golden[4..],
            [1, 0, 0, 0, 3, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, b'a', b'b', b'c']
        );
        assert_eq!(golden[..4], crc32fast::hash(&golden[4..]).to_le_bytes());
        let entry = Entry::decode(golden.into()).unwrap();
        assert_eq!((entry.id(), &entry.data[..]), (LogId::new(2, 5), &b"abc"[..]));
    }

    #[test]
    fn every_changed_bit_of_an_entry_is_noticed() {
        let good = Entry::new(5, 2, EntryKind::Membership, b"some data").encode();
        for bit in 0..good.len() * 8 {
            let mut bad = good.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Entry::decode(bad.into()).is_err(), "bit {bit}");
        }
        for len in 0..good.len() {
            assert!(Entry::decode(good.slice(..len)).is_err(), "cut to {len}");
        }
    }

    #[test]
    fn log_ids_compare_by_term_first() {
        assert!(LogId::new(2, 1) > LogId::new(1, 9));
        assert!(LogId::new(2, 2) > LogId::new(2, 1));
    }
}
