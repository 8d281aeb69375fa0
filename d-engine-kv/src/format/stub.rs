//! A placeholder for an encoded record whose value is not in memory: `0xff | source u64 | value length u64 | record header`.
//!
//! Numbers are little-endian. No record has the version `0xff`, so decoding a stub as a record fails.

use bytes::Bytes;

const TAG: u8 = 0xff;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stub<'a> {
    pub(crate) value: ValueRef,
    /// The record without its value.
    pub(crate) header: &'a [u8],
}

/// Where a value is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ValueRef {
    /// Its number in the staging area (`staging.rs`), or [`IN_PLACE`](Self::IN_PLACE).
    pub(crate) source: u64,
    pub(crate) len: usize,
}

impl ValueRef {
    /// The record is still stored under its key. Such a stub is never written.
    pub(crate) const IN_PLACE: u64 = 0;
}

impl<'a> Stub<'a> {
    /// Returns `None` for a record.
    #[inline]
    pub(crate) fn of(bytes: &'a [u8]) -> Option<Self> {
        let [TAG, rest @ ..] = bytes else { return None };
        let (source, rest) = rest.split_first_chunk()?;
        let (len, header) = rest.split_first_chunk()?;
        let value = ValueRef { source: u64::from_le_bytes(*source), len: u64::from_le_bytes(*len) as usize };
        Some(Self { value, header })
    }

    pub(crate) fn encode(self) -> Bytes {
        let ValueRef { source, len } = self.value;
        [&[TAG][..], &source.to_le_bytes(), &(len as u64).to_le_bytes(), self.header].concat().into()
    }
}

pub(crate) fn is_stub(bytes: &[u8]) -> bool {
    Stub::of(bytes).is_some()
}

/// The length of an encoded record, or of the one that a stub represents.
#[inline]
pub(crate) fn record_len(bytes: &[u8]) -> usize {
    Stub::of(bytes).map_or(bytes.len(), |stub| stub.header.len() + stub.value.len)
}
