//! What the store holds for one revision: the keys that it changed, and optionally the records that it replaced.
//!
//! A plain list has only the keys, each preceded by its length. It is the only form in snapshots and digests. A list with inline
//! records is `0xffffffff | length of the plain list | plain list | (length | replaced record)…`, with one record for each key. The
//! length `0xffffffff` means that the record is stored under its own key instead. Lengths are u32, little-endian.

use bytes::Bytes;
use d_engine_core::{Reader, Result};

const SUBJECT: &str = "key-value history";
/// No key or record has this length.
const MARK: [u8; 4] = [0xff; 4];
/// The bytes that a key and its record need in a list with inline records, in addition to their own.
pub(crate) const CHANGE_OVERHEAD: usize = 8;

/// A user key, and the record that was replaced if it is inline. An empty record means that the key did not exist.
pub(crate) type Listed<'a> = (&'a [u8], Option<&'a [u8]>);

#[derive(Clone)]
pub(crate) struct RevisionList {
    /// The plain list.
    pub(crate) keys: Bytes,
    /// The encoded records; empty for a plain list.
    pub(crate) records: Bytes,
}

impl RevisionList {
    pub(crate) fn decode(stored: Bytes) -> Result<Self> {
        let Some(marked) = stored.strip_prefix(&MARK) else { return Ok(Self::plain(stored)) };
        let mut reader = Reader::new(marked, SUBJECT);
        Ok(Self { keys: stored.slice_ref(reader.bytes()?), records: stored.slice_ref(reader.rest()) })
    }

    pub(crate) fn plain(keys: Bytes) -> Self {
        Self { keys, records: Bytes::new() }
    }

    /// Appends a list with inline records to `out`.
    pub(crate) fn encode(changes: &[Listed<'_>], out: &mut Vec<u8>) {
        let keys_len: usize = changes.iter().map(|(key, _)| 4 + key.len()).sum();
        out.extend_from_slice(&MARK);
        out.extend_from_slice(&(keys_len as u32).to_le_bytes());
        changes.iter().for_each(|(key, _)| list_key(key, out));
        for (_, record) in changes {
            match record {
                Some(record) => list_key(record, out),
                None => out.extend_from_slice(&MARK),
            }
        }
    }

    pub(crate) fn changes(&self) -> Changes<'_> {
        let records = (!self.records.is_empty()).then(|| Reader::new(&self.records, SUBJECT));
        Changes { keys: Reader::new(&self.keys, SUBJECT), records }
    }

    /// The changes that `read`, which belongs to this list, has not returned yet.
    pub(crate) fn rest(&self, read: &Changes<'_>) -> Self {
        let records = read.records.as_ref().map_or(&[][..], Reader::rest);
        Self { keys: self.keys.slice_ref(read.keys.rest()), records: self.records.slice_ref(records) }
    }

    /// The replaced record of a user key, if it is inline. It is copied, so that it does not keep the whole list in memory.
    pub(crate) fn inline_record(&self, user_key: &[u8]) -> Result<Option<Bytes>> {
        let mut changes = self.changes();
        while let Some((key, record)) = changes.next()? {
            if key == user_key {
                return Ok(record.map(Bytes::copy_from_slice));
            }
        }
        Ok(None)
    }
}

/// Reads the changes of a list in order.
pub(crate) struct Changes<'a> {
    keys: Reader<'a>,
    records: Option<Reader<'a>>,
}

impl<'a> Changes<'a> {
    pub(crate) fn next(&mut self) -> Result<Option<Listed<'a>>> {
        if self.unread_key_bytes() == 0 {
            return Ok(None);
        }
        let record = match &mut self.records {
            Some(records) if records.rest().starts_with(&MARK) => records.take(MARK.len()).map(|_| None)?,
            Some(records) => Some(records.bytes()?),
            None => None,
        };
        Ok(Some((self.keys.bytes()?, record)))
    }

    /// The length of the rest of the plain list.
    pub(crate) fn unread_key_bytes(&self) -> usize {
        self.keys.rest().len()
    }
}

/// Appends a key to a plain list.
pub(crate) fn list_key(user_key: &[u8], list: &mut Vec<u8>) {
    list.extend_from_slice(&(user_key.len() as u32).to_le_bytes());
    list.extend_from_slice(user_key);
}

#[cfg(test)]
mod tests {
    use d_engine_core::Error;

    use super::*;

    #[test]
    fn a_list_with_inline_records_stays_readable() {
        let keys = b"\x01\0\0\0a\x01\0\0\0b\x01\0\0\0c";
        let golden = [&b"\xff\xff\xff\xff\x0f\0\0\0"[..], keys, b"\0\0\0\0\xff\xff\xff\xff\x03\0\0\0old"].concat();
        let mut encoded = Vec::new();
        RevisionList::encode(&[(b"a", Some(b"")), (b"b", None), (b"c", Some(b"old"))], &mut encoded);
        assert_eq!(encoded, golden);

        let golden = Bytes::from(golden);
        let list = RevisionList::decode(golden.clone()).unwrap();
        assert_eq!(list.keys, keys[..]);
        let records = [b"a", b"b", b"c", b"d"].map(|key| list.inline_record(key).unwrap());
        assert_eq!(records, [Some("".into()), None, Some("old".into()), None]);
        for len in [6, 12, golden.len() - 1] {
            let record = RevisionList::decode(golden.slice(..len)).and_then(|list| list.inline_record(b"c"));
            assert!(matches!(record, Err(Error::Corrupt { .. })), "{len}");
        }
    }
}
