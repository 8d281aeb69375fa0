//! The size of the user records in a store on disk, which shows when deleted data is worth reclaiming. It is local to a replica.
//!
//! Each chunk updates the size, and a clean shutdown saves it. After a crash or a snapshot, a survey reads the records in steps.

use bytes::Bytes;
use d_engine_core::{Direction, KvView, Result, WriteBatch};

use crate::change::Change;
use crate::deferred::Deferred;
use crate::history_size::{PAIR_OVERHEAD, SURVEY_STEP_BYTES};
use crate::layout::{Bookkeeping, StoreRange, user_key};
use crate::scan::Scan;

/// The saved size: `version u8 = 1 | revision u64 | bytes u64`, little-endian. Releases that do not know it never read it.
const KEY: &[u8] = b"\x05size";
const VERSION: u8 = 1;

pub(crate) struct RecordsSize {
    /// The revision that `bytes` describes. The store can be at another one after a write whose outcome was unknown.
    revision: u64,
    bytes: u64,
    /// During a survey, the last user key that `bytes` includes. It starts out empty.
    surveyed: Option<Bytes>,
}

impl RecordsSize {
    /// Resumes from the saved size if it is readable and describes this state.
    pub(crate) fn open(view: &dyn KvView, book: &Bookkeeping) -> Self {
        let decode = |saved: Bytes| saved.strip_prefix(&header(book.revision)[..])?.try_into().ok();
        match view.get(KEY).ok().flatten().and_then(decode).map(u64::from_le_bytes) {
            Some(bytes) => Self { revision: book.revision, bytes, surveyed: None },
            None => Self::unknown(book),
        }
    }

    /// Starts a survey, unless the store has no records.
    pub(crate) fn unknown(book: &Bookkeeping) -> Self {
        Self { revision: book.revision, bytes: 0, surveyed: (book.keys > 0).then(Bytes::new) }
    }

    /// The size, or `None` during a survey.
    pub(crate) fn bytes(&self) -> Option<u64> {
        self.surveyed.is_none().then_some(self.bytes)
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
        for Change { key, record, prev, .. } in changes.iter().filter(|change| is_counted(&change.key[1..])) {
            added += record.as_ref().map_or(0, |record| pair_bytes(key, record));
            removed += prev.as_ref().map_or(0, |prev| pair_bytes(key, prev));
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
        batch.put(KEY, [&header(self.revision)[..], &bytes.to_le_bytes()].concat());
        Some(batch)
    }
}

fn header(revision: u64) -> Vec<u8> {
    [&[VERSION][..], &revision.to_le_bytes()].concat()
}

fn pair_bytes(key: &[u8], record: &[u8]) -> u64 {
    PAIR_OVERHEAD + (key.len() + record.len()) as u64
}

#[cfg(test)]
mod tests {
    use d_engine_core::KvStore;
    use d_engine_mem::MemKvStore;

    use super::*;
    use crate::scan::Present;

    #[test]
    fn a_saved_size_of_version_1_is_used_only_at_its_revision() {
        let (store, mut golden) = (MemKvStore::new(), WriteBatch::new());
        golden.put(&b"\x05size"[..], &b"\x01\x07\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\0"[..]);
        store.write(golden.clone()).unwrap();
        let open =
            |revision| RecordsSize::open(&Present(&store), &Bookkeeping { revision, keys: 1, ..Default::default() });
        assert_eq!([open(7).bytes(), open(8).bytes()], [Some(1 << 24), None]);
        assert_eq!(open(7).to_batch(), Some(golden));
    }
}
