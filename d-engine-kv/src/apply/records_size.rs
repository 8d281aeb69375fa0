//! The size of the user records in a store on disk, which shows when deleted data is worth reclaiming, and how many records can
//! be read at once. It is local to a replica.
//!
//! Each chunk updates the size, and a clean shutdown saves it. After a crash or a snapshot, a survey reads the records in steps.

use bytes::Bytes;
use d_engine_core::{Direction, KvView, Result, WriteBatch};

use crate::format::layout::{Bookkeeping, StoreRange, user_key};
use crate::format::stub::record_len;
use crate::history::change::Change;
use crate::history::deferred::Deferred;
use crate::history::size::{PAIR_OVERHEAD, SURVEY_STEP_BYTES};
use crate::store::scan::Scan;

/// The saved size: `version u8 = 2 | revision u64 | bytes u64 | largest u64`, little-endian. Any other version causes a survey.
const KEY: &[u8] = b"\x05size";
const VERSION: u8 = 2;
/// The assumed length of the records that a survey has yet to read: the default limit on values.
const UNSURVEYED_LEN: u64 = 1 << 20;

pub(crate) struct RecordsSize {
    /// The revision that `bytes` describes. The store can be at another one after a write whose outcome was unknown.
    revision: u64,
    bytes: u64,
    /// The size of the largest pair that has been counted or replaced.
    largest: u64,
    /// During a survey, the last user key that `bytes` includes. It starts out empty.
    surveyed: Option<Bytes>,
}

impl RecordsSize {
    /// Resumes from the saved size if it is readable and describes this state.
    pub(crate) fn open(view: &dyn KvView, book: &Bookkeeping) -> Self {
        let decode = |saved: Bytes| {
            let (bytes, largest) = saved.strip_prefix(&header(book.revision)[..])?.split_first_chunk()?;
            let largest = u64::from_le_bytes(largest.try_into().ok()?);
            Some(Self { revision: book.revision, bytes: u64::from_le_bytes(*bytes), largest, surveyed: None })
        };
        view.get(KEY).ok().flatten().and_then(decode).unwrap_or_else(|| Self::unknown(book))
    }

    /// Starts a survey, unless the store has no records.
    pub(crate) fn unknown(book: &Bookkeeping) -> Self {
        Self { revision: book.revision, bytes: 0, largest: 0, surveyed: (book.keys > 0).then(Bytes::new) }
    }

    /// The size, or `None` during a survey.
    pub(crate) fn bytes(&self) -> Option<u64> {
        self.surveyed.is_none().then_some(self.bytes)
    }

    /// An upper bound on the length of a record. During a survey, it is an estimate.
    pub(crate) fn record_len_max(&self) -> usize {
        self.largest.max(if self.surveyed.is_some() { UNSURVEYED_LEN } else { 0 }) as usize
    }

    /// Counts a chunk that has taken the store from the revision `before` to the state `book`.
    pub(crate) fn written(&mut self, before: u64, book: &Bookkeeping, changes: &[Change], deferred: &[Deferred]) {
        let is_counted = |key: &[u8]| self.surveyed.as_ref().is_none_or(|last| *key <= last[..]);
        let mut deletions = deferred.iter().filter(|deletion| is_counted(&deletion.removal.first));
        let (mut added, mut removed) = (0, deletions.clone().map(Deferred::deleted_bytes).sum::<u64>());
        // A large deletion knows only its total, so the survey starts again if it has counted a part.
        if before != self.revision || deletions.any(|deletion| !is_counted(&deletion.removal.last)) {
            *self = Self::unknown(book);
            return;
        }
        for Change { key, record, prev, .. } in changes {
            let new = record.as_ref().map_or(0, |record| pair_bytes(key, record));
            let old = prev.as_ref().map_or(0, |prev| pair_bytes(key, prev));
            self.largest = self.largest.max(new).max(old);
            if is_counted(&key[1..]) {
                added += new;
                removed += old;
            }
        }
        (self.revision, self.bytes) = (book.revision, (self.bytes + added).saturating_sub(removed));
    }

    /// Takes one step of the survey, if one is needed. Nothing may write meanwhile.
    pub(crate) fn survey(&mut self, view: &dyn KvView, book: &Bookkeeping) -> Result<()> {
        if self.revision != book.revision {
            *self = Self::unknown(book);
        }
        let Some(last) = &self.surveyed else { return Ok(()) };
        let rest = StoreRange::of_keys(&[&last[..], &[0]].concat(), None);
        let (mut scan, mut read) = (Scan::new(view, rest, Direction::Forward, usize::MAX), 0);
        self.surveyed = loop {
            let Some((key, record)) = scan.next_pair()? else { break None };
            read += pair_bytes(&key, &record);
            self.largest = self.largest.max(pair_bytes(&key, &record));
            if read >= SURVEY_STEP_BYTES && scan.must_fetch() {
                break Some(user_key(&key));
            }
        };
        self.bytes += read;
        Ok(())
    }

    /// The write that saves the size, unless it is unknown or a survey would take only one step.
    pub(crate) fn to_batch(&self) -> Option<WriteBatch> {
        let bytes = self.bytes().filter(|bytes| *bytes > SURVEY_STEP_BYTES)?;
        let mut batch = WriteBatch::new();
        batch.put(KEY, [&header(self.revision)[..], &bytes.to_le_bytes(), &self.largest.to_le_bytes()].concat());
        Some(batch)
    }
}

fn header(revision: u64) -> Vec<u8> {
    [&[VERSION][..], &revision.to_le_bytes()].concat()
}

fn pair_bytes(key: &[u8], record: &[u8]) -> u64 {
    PAIR_OVERHEAD + (key.len() + record_len(record)) as u64
}

#[cfg(test)]
mod tests {
    use d_engine_core::KvStore;
    use d_engine_mem::MemKvStore;

    use super::*;
    use crate::store::scan::Present;

    #[test]
    fn a_saved_size_of_version_2_is_used_only_at_its_revision() {
        let (store, mut golden) = (MemKvStore::new(), WriteBatch::new());
        golden.put(&b"\x05size"[..], &b"\x02\x07\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\0\x63\0\0\0\0\0\0\0"[..]);
        store.write(golden.clone()).unwrap();
        let open =
            |revision| RecordsSize::open(&Present(&store), &Bookkeeping { revision, keys: 1, ..Default::default() });
        assert_eq!([open(7).bytes(), open(8).bytes()], [Some(1 << 24), None]);
        assert_eq!(open(7).to_batch(), Some(golden));
        assert_eq!([open(7).record_len_max(), open(8).record_len_max()], [99, 1 << 20]);

        let mut version_1 = WriteBatch::new();
        version_1.put(KEY, &b"\x01\x07\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\0"[..]);
        store.write(version_1).unwrap();
        assert_eq!(open(7).bytes(), None, "it lacks the largest pair");
    }
}
