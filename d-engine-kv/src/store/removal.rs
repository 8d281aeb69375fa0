//! A large deletion that has taken effect, but whose records are still in the store.
//!
//! The pending removals are stored under one key, oldest first:
//! `version u8 = 1 | (revision u64 | lease u64 | keeps history u8 | first | last | first written | last written)…`. Numbers are
//! little-endian, and each key is preceded by its length (u32). They belong to one replica, and never appear in a snapshot or a digest.

use bytes::{BufMut, Bytes};
use d_engine_core::{Direction, Error, KvView, Reader, Result, WriteBatch};

use crate::format::layout::{Place, StoreRange, leased_key, store_key, version_key, version_stem};
use crate::format::record::Record;
use crate::store::scan::Scan;

/// Versions that do not know this key refuse to open the store, instead of serving the deleted records.
pub(crate) const REMOVALS_KEY: &[u8] = b"\x00removals";
const SUBJECT: &str = "list of pending deletions";
const VERSION: u8 = 1;

/// The deletion of the records that a range held before a revision.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Removal {
    pub(crate) revision: u64,
    /// Only the keys of this lease are deleted; 0 for all keys.
    pub(crate) lease: u64,
    /// Whether the records move to the history. It is cleared once `revision` is compacted and no reader holds it.
    pub(crate) keeps_history: bool,
    /// The first and the last user key of the range.
    pub(crate) first: Bytes,
    pub(crate) last: Bytes,
    /// The first and the last user key of the range that was written since; both are empty if there is none.
    pub(crate) written: [Bytes; 2],
}

impl Removal {
    pub(crate) fn covers(&self, user_key: &[u8]) -> bool {
        *user_key >= self.first[..] && *user_key <= self.last[..]
    }

    /// Whether it deletes this record. If several removals match, the oldest one deleted it.
    pub(crate) fn matches(&self, user_key: &[u8], record: &Record) -> bool {
        record.mod_revision < self.revision && (self.lease == 0 || self.lease == record.lease) && self.covers(user_key)
    }

    /// Records that a key was set.
    pub(crate) fn note_put(&mut self, user_key: &Bytes) {
        if self.covers(user_key) {
            let [first, last] = &mut self.written;
            if first.is_empty() || *user_key < *first {
                *first = user_key.clone();
            }
            if *user_key > *last {
                *last = user_key.clone();
            }
        }
    }

    /// Returns a range of store keys around a deleted key in which it has deleted every record, if one is known.
    pub(crate) fn deleted_around(&self, user_key: &[u8]) -> Option<[Bytes; 2]> {
        let after = |key: &[u8]| store_key(&[key, &[0]].concat());
        let [first_written, last_written] = &self.written;
        if self.lease != 0 {
            None
        } else if *user_key > last_written[..] {
            Some([store_key(&self.first).max(after(last_written)), after(&self.last)])
        } else {
            (*user_key < first_written[..]).then(|| [store_key(&self.first), store_key(first_written)])
        }
    }

    /// The stored records that it may match, from user key `first` to `last`.
    pub(crate) fn candidates<'a>(
        &self,
        view: &'a dyn KvView,
        first: &[u8],
        last: &[u8],
        direction: Direction,
    ) -> Records<'a> {
        let end = [last, &[0]].concat();
        match self.lease {
            0 => Records::of_range(view, StoreRange::of_keys(first, Some(&end)), direction),
            id => Records::of_index(view, StoreRange::new(leased_key(id, first), leased_key(id, &end)), direction),
        }
    }

    /// Adds the writes that remove a record which it matches.
    pub(crate) fn remove(&self, key: Bytes, record: Record, batch: &mut WriteBatch) {
        if record.lease != 0 {
            batch.delete(leased_key(record.lease, &key[1..]));
        }
        if self.keeps_history {
            batch.put(version_key(version_stem(&key[1..]), self.revision), record.into_bytes());
        }
        batch.delete(key);
    }

    /// Reads the pending removals of a store.
    pub(crate) fn load(view: &dyn KvView) -> Result<Vec<Self>> {
        view.get(REMOVALS_KEY)?.map_or_else(|| Ok(Vec::new()), |stored| Self::decode(&stored))
    }

    /// Adds the write that replaces the pending removals.
    pub(crate) fn store(removals: &[Self], batch: &mut WriteBatch) {
        match removals {
            [] => batch.delete(REMOVALS_KEY),
            _ => batch.put(REMOVALS_KEY, Self::encode(removals)),
        }
    }

    /// Its length in the stored list.
    pub(crate) fn encoded_len(&self) -> usize {
        let keys = [&self.first, &self.last].into_iter().chain(&self.written);
        8 + 8 + 1 + keys.map(|key| 4 + key.len()).sum::<usize>()
    }

    fn encode(removals: &[Self]) -> Vec<u8> {
        let mut out = vec![VERSION];
        for removal in removals {
            out.put_u64_le(removal.revision);
            out.put_u64_le(removal.lease);
            out.put_u8(removal.keeps_history.into());
            for key in [&removal.first, &removal.last].into_iter().chain(&removal.written) {
                out.put_u32_le(key.len() as u32);
                out.put_slice(key);
            }
        }
        out
    }

    fn decode(stored: &Bytes) -> Result<Vec<Self>> {
        let mut reader = Reader::new(stored, SUBJECT);
        let version = reader.u8()?;
        if version != VERSION {
            return Err(Error::unsupported(format!(
                "format version {version} of the stored {SUBJECT}; this build supports only version {VERSION}"
            )));
        }
        let mut removals = Vec::new();
        while !reader.rest().is_empty() {
            let (revision, lease, keeps_history) = (reader.u64()?, reader.u64()?, reader.u8()? != 0);
            let mut key = || reader.bytes().map(|key| stored.slice_ref(key));
            removals.push(Self {
                revision,
                lease,
                keeps_history,
                first: key()?,
                last: key()?,
                written: [key()?, key()?],
            });
        }
        Ok(removals)
    }
}

/// Walks records in key order, either directly or through the lease index.
pub(crate) struct Records<'a> {
    scan: Scan<'a>,
    /// Where the records are looked up if the scan walks the index.
    view: Option<&'a dyn KvView>,
}

impl<'a> Records<'a> {
    pub(crate) fn of_range(view: &'a dyn KvView, users: StoreRange, direction: Direction) -> Self {
        Self { scan: Scan::new(view, users, direction, usize::MAX), view: None }
    }

    /// `index` is a part of the index of one lease.
    pub(crate) fn of_index(view: &'a dyn KvView, index: StoreRange, direction: Direction) -> Self {
        Self { scan: Scan::new(view, index, direction, usize::MAX), view: Some(view) }
    }

    /// Returns the next key in the store, and its record.
    pub(crate) fn next(&mut self) -> Result<Option<(Bytes, Record)>> {
        let Some((key, value)) = self.scan.next_pair()? else { return Ok(None) };
        let Some(view) = self.view else { return Ok(Some((key, Record::decode(value)?))) };
        if let Some(Place::Leased { key: user_key, .. }) = Place::of(&key)
            && let key = store_key(user_key)
            && let Some(value) = view.get(&key)?
        {
            return Ok(Some((key, Record::decode(value)?)));
        }
        Err(Error::corrupt(format!("key-value state: unexpected key {} in the lease index", key.escape_ascii())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removals_of_version_1_stay_readable() {
        let (first, last, written) = ("a".into(), "z".into(), ["b".into(), "c".into()]);
        let removals = [Removal { revision: 5, lease: 6, keeps_history: true, first, last, written }];
        let keys = b"\x01\0\0\0a\x01\0\0\0z\x01\0\0\0b\x01\0\0\0c";
        let golden = Bytes::from([&b"\x01\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\x01"[..], keys].concat());
        assert_eq!(Removal::encode(&removals), golden);
        assert_eq!(Removal::decode(&golden).unwrap(), removals);
        assert_eq!(1 + removals[0].encoded_len(), golden.len());
        assert!(matches!(Removal::decode(&golden.slice(..20)), Err(Error::Corrupt { .. })));
        assert!(matches!(Removal::decode(&Bytes::from_static(&[2])), Err(Error::Unsupported { .. })));
        assert_eq!(Place::of(REMOVALS_KEY), None);
    }
}
