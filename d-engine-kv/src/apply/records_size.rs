//! The size of the user records in a store on disk, which shows when deleted data is worth reclaiming, and how many records can
//! be read at once. It is local to a replica.
//!
//! Each chunk updates the size, and a clean shutdown saves it. A portable snapshot is measured while it is verified. After a crash
//! or a checkpoint, a survey reads the records in steps.

use bytes::Bytes;
use d_engine_core::{Direction, KvView, Result, WriteBatch};

use crate::format::layout::{Bookkeeping, StoreRange, user_key};
use crate::format::saved_figure::SavedFigure;
use crate::format::stub::record_len;
use crate::history::change::Change;
use crate::history::deferred::Deferred;
use crate::history::size::{PAIR_OVERHEAD, SURVEY_STEP_BYTES};
use crate::store::long_records::LongRecords;
use crate::store::scan::Scan;
use crate::store::segments::Cuts;

/// The saved size, whose body is `bytes u64 | long records`, little-endian. Any other version causes a survey.
const SAVED: SavedFigure = SavedFigure { key: b"\x05size", version: 2 };

#[derive(Debug, Default)]
pub(crate) struct RecordsSize {
    /// The revision that `bytes` describes. The store can be at another one after a write whose outcome was unknown.
    revision: u64,
    bytes: u64,
    /// Covers the same records as `bytes`.
    long_records: LongRecords,
    /// During a survey, the last user key that `bytes` includes. It starts out empty.
    surveyed: Option<Bytes>,
    /// The longest record that the last part has read.
    longest_read: usize,
}

impl RecordsSize {
    /// Resumes from the saved size if it is readable and describes this state.
    pub(crate) fn open(view: &dyn KvView, book: &Bookkeeping) -> Self {
        let decode = |saved: Bytes| {
            let (bytes, rest) = SAVED.body(&saved, book.revision)?.split_first_chunk()?;
            let long_records = LongRecords::decode(rest)?;
            Some(Self { bytes: u64::from_le_bytes(*bytes), long_records, surveyed: None, ..Self::unknown(book) })
        };
        view.get(SAVED.key).ok().flatten().and_then(decode).unwrap_or_else(|| Self::unknown(book))
    }

    /// Starts a survey, unless the store has no records.
    pub(crate) fn unknown(book: &Bookkeeping) -> Self {
        Self {
            revision: book.revision,
            bytes: 0,
            long_records: LongRecords::default(),
            surveyed: (book.keys > 0).then(Bytes::new),
            longest_read: 0,
        }
    }

    /// Counts a user record of a snapshot, given its key in the store.
    pub(crate) fn add(&mut self, key: &[u8], record: &[u8]) {
        self.bytes += PAIR_OVERHEAD + (key.len() + record.len()) as u64;
        self.long_records.add(&key[1..], record.len());
    }

    /// Names the revision of the records that were [added](Self::add).
    pub(crate) fn at(self, revision: u64) -> Self {
        Self { revision, ..self }
    }

    /// The size, or `None` during a survey.
    pub(crate) fn bytes(&self) -> Option<u64> {
        self.surveyed.is_none().then_some(self.bytes)
    }

    /// An upper bound on the length of a user key's record, or an estimate if the survey has yet to reach it.
    pub(crate) fn record_len_max(&self, key: &[u8], value_len_max: usize) -> usize {
        match &self.surveyed {
            // A read is planned to return 3 MiB. At worst, it then returns 16 MiB, which is 16 keys at the default limit on values.
            Some(last) if *key > last[..] => self.longest_read.max(value_len_max / 16 * 3),
            _ => self.long_records.len_max(key),
        }
    }

    /// Adjusts the estimate to the longest record that a part has read. Otherwise each part of a run of large values would read more
    /// of them than it can apply.
    pub(crate) fn note_longest_read(&mut self, len: usize) {
        self.longest_read = len;
    }

    /// Counts a chunk that has taken the store from the revision `before` to the state `book`.
    pub(crate) fn written(&mut self, before: u64, book: &Bookkeeping, changes: &[Change], deferred: &[Deferred]) {
        let is_counted = |key: &[u8]| self.surveyed.as_ref().is_none_or(|last| *key <= last[..]);
        let deletions = deferred.iter().filter(|deletion| is_counted(&deletion.removal.first));
        let (mut added, mut removed) = (0, deletions.clone().map(Deferred::deleted_bytes).sum::<u64>());
        // A large deletion knows only its total, so the survey starts again if it has counted a part.
        if before != self.revision || deletions.clone().any(|deletion| !is_counted(&deletion.removal.last)) {
            *self = Self::unknown(book);
            return;
        }
        for Change { key, record, prev, .. } in changes.iter().filter(|change| is_counted(&change.key[1..])) {
            if let Some(prev) = prev {
                removed += pair_bytes(key, prev);
                self.long_records.remove(&key[1..], record_len(prev));
            }
            if let Some(record) = record {
                added += pair_bytes(key, record);
                self.long_records.add(&key[1..], record_len(record));
            }
        }
        // Last, because they may have deleted records that the changes added.
        deletions.for_each(|deletion| self.long_records.remove_all(&deletion.long_records));
        (self.revision, self.bytes) = (book.revision, (self.bytes + added).saturating_sub(removed));
    }

    /// The lower bound of the user keys that the survey has yet to read.
    pub(crate) fn unsurveyed(&self) -> Option<Bytes> {
        self.surveyed
            .as_ref()
            .map(|last| if last.is_empty() { Bytes::new() } else { [&last[..], &[0]].concat().into() })
    }

    /// Takes one step of the survey, if one is needed, and returns boundaries for the count index. Nothing may write meanwhile.
    pub(crate) fn survey(&mut self, view: &dyn KvView, book: &Bookkeeping) -> Result<Option<Cuts>> {
        if self.revision != book.revision {
            *self = Self::unknown(book);
        }
        let Some(start) = self.unsurveyed() else { return Ok(None) };
        let rest = StoreRange::of_keys(&start, None);
        let mut cuts = Cuts::from_key(start);
        let (mut scan, mut read) = (Scan::new(view, rest, Direction::Forward, usize::MAX), 0);
        self.surveyed = loop {
            // If this fails, the step's long records are counted again, which leaves the bounds valid.
            let Some((key, record)) = scan.next_pair()? else { break None };
            read += pair_bytes(&key, &record);
            self.long_records.add(&key[1..], record.len());
            cuts.add(&key[1..]);
            if read >= SURVEY_STEP_BYTES && scan.must_fetch() {
                break Some(user_key(&key));
            }
        };
        self.bytes += read;
        if let Some(end) = self.unsurveyed() {
            cuts.end_at(end);
        }
        Ok(Some(cuts))
    }

    /// The write that saves the size, unless it is unknown, a survey would take only one step, or it exceeds `value_len_max`.
    pub(crate) fn to_batch(&self, value_len_max: usize) -> Option<WriteBatch> {
        let bytes = self.bytes().filter(|bytes| *bytes > SURVEY_STEP_BYTES)?;
        SAVED.to_batch(self.revision, value_len_max, |body| {
            body.extend(bytes.to_le_bytes());
            self.long_records.encode(body);
        })
    }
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
        golden.put(&b"\x05size"[..], &b"\x02\x07\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\0\x43\xbe\x01\0\0\0\0\0\x10\0"[..]);
        store.write(golden.clone()).unwrap();
        let open =
            |revision| RecordsSize::open(&Present(&store), &Bookkeeping { revision, keys: 1, ..Default::default() });
        assert_eq!([open(7).bytes(), open(8).bytes()], [Some(1 << 24), None]);
        assert_eq!(open(7).to_batch(usize::MAX), Some(golden));
        assert_eq!([b"a", b"b"].map(|key| open(7).record_len_max(key, 0)), [1 << 20, 2 << 10]);
        assert_eq!(open(8).record_len_max(b"b", 1 << 20), 192 << 10);

        let mut version_1 = WriteBatch::new();
        version_1.put(SAVED.key, &b"\x01\x07\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\0"[..]);
        store.write(version_1).unwrap();
        assert_eq!(open(7).bytes(), None, "it lacks the long records");
    }
}
