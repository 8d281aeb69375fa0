//! The data that a chunk collects for a large deletion instead of writing each key: the key list for the history, and
//! as many changes as watches can use.

use bytes::Bytes;
use d_engine_core::WriteBatch;

use crate::format::layout::{StoreKeys, revision_key, version_key, version_stem};
use crate::format::record::Record;
use crate::format::revision_list::list_key;
use crate::history::change::{Change, Omission, Room};
use crate::history::size;
use crate::store::long_records::LongRecords;
use crate::store::removal::Removal;
use crate::store::segments::Tally;

/// One large deletion of a chunk.
#[derive(Debug)]
pub(crate) struct Deferred {
    pub(crate) removal: Removal,
    pub(crate) count: u64,
    /// The total length of the keys, and of their records.
    key_bytes: u64,
    record_bytes: u64,
    pub(crate) long_records: LongRecords,
    pub(crate) tally: Tally,
    last_key: Vec<u8>,
    /// Deleted records that the chunk's own batch removes, because other commands of the chunk name their keys.
    pub(crate) touched: Vec<(Bytes, Record)>,
    /// How many of the chunk's other changes precede it.
    at: usize,
    /// The expected number of keys, or 0 if it is unknown.
    expected: usize,
    /// The keys in the format of the history; empty if that is off.
    keys: Vec<u8>,
    /// `None` once they exceed the room.
    changes: Option<Vec<Change>>,
    changes_bytes: usize,
    has_prevs: bool,
    room: Room,
    change_keys: StoreKeys,
}

impl Deferred {
    /// Starts to collect. The range of `removal` is filled in later.
    pub(crate) fn new(removal: Removal, at: usize, expected: usize, room: Room) -> Self {
        let may_fit = expected.saturating_mul(size_of::<Change>()) <= room.without_prevs;
        Self {
            removal,
            count: 0,
            key_bytes: 0,
            record_bytes: 0,
            long_records: LongRecords::default(),
            tally: Tally::default(),
            last_key: Vec::new(),
            touched: Vec::new(),
            at,
            expected,
            keys: Vec::new(),
            changes: may_fit.then(|| Vec::with_capacity(expected)),
            changes_bytes: 0,
            has_prevs: true,
            room,
            change_keys: StoreKeys::default(),
        }
    }

    /// Adds the next deleted record. Keys are user keys, in ascending order. `shared` returns the record for watchers.
    pub(crate) fn add(&mut self, key: &[u8], record_len: usize, shared: impl FnOnce() -> Bytes) {
        if self.count == 0 {
            self.removal.first = Bytes::copy_from_slice(key);
        }
        self.count += 1;
        self.key_bytes += key.len() as u64;
        self.record_bytes += record_len as u64;
        self.long_records.add(key, record_len);
        if self.removal.keeps_history {
            if self.keys.capacity() - self.keys.len() < 4 + key.len() {
                // Doubling would reserve up to twice the memory, at the moment when it is scarcest.
                let left = self.expected.saturating_sub(self.count as usize);
                let estimate = left * (self.keys.len() + 4) / self.count as usize;
                self.keys.reserve_exact(4 + key.len() + estimate.max(self.keys.len() / 8));
            }
            list_key(key, &mut self.keys);
        }
        self.add_change(key, shared);
        key.clone_into(&mut self.last_key);
    }

    /// Completes the range of `removal` after the last record.
    pub(crate) fn finish(&mut self) {
        self.removal.last = std::mem::take(&mut self.last_key).into();
    }

    fn add_change(&mut self, user_key: &[u8], record: impl FnOnce() -> Bytes) {
        let Some(changes) = &mut self.changes else { return };
        // A copy, because a stored key may share its allocation with the value.
        let key = self.change_keys.make(user_key);
        let prev = self.has_prevs.then(record);
        let change = Change { revision: self.removal.revision, key, record: None, prev };
        self.changes_bytes += change.size();
        changes.push(change);
        if self.has_prevs && self.changes_bytes > self.room.with_prevs {
            self.has_prevs = false;
            let prevs = changes.iter_mut().filter_map(|change| change.prev.take());
            self.changes_bytes -= prevs.map(|prev| prev.len()).sum::<usize>();
        }
        if self.changes_bytes > self.room.without_prevs {
            (self.changes, self.changes_bytes) = (None, 0);
        }
    }

    /// The estimated size of the pairs that it deletes. Their keys in the store have a prefix of one byte.
    pub(crate) fn deleted_bytes(&self) -> u64 {
        self.count * (size::PAIR_OVERHEAD + 1) + self.key_bytes + self.record_bytes
    }

    /// The estimated size of its history, if that is kept.
    pub(crate) fn history_bytes(&self) -> Option<u64> {
        self.removal.keeps_history.then(|| size::of_revision(self.count, self.key_bytes, self.record_bytes))
    }

    /// The size of its key list for the history.
    pub(crate) fn list_bytes(&self) -> usize {
        self.keys.len()
    }

    /// The room that is left for the chunk's next deletion.
    pub(crate) fn room_left(&self) -> Room {
        Room {
            with_prevs: self.room.with_prevs.saturating_sub(self.changes_bytes),
            without_prevs: self.room.without_prevs - self.changes_bytes,
        }
    }
}

/// Adds the history of a chunk's large deletions to its batch, which already has that of the other `changes`. `has_history`:
/// history is on at the end of the chunk.
pub(crate) fn keep(deferred: &mut [Deferred], changes: &[Change], has_history: bool, batch: &mut WriteBatch) {
    for group in deferred.chunk_by_mut(|left, right| left.removal.revision == right.removal.revision) {
        let revision = group[0].removal.revision;
        if !has_history || !group[0].removal.keeps_history {
            group.iter_mut().for_each(|deletion| deletion.removal.keeps_history = false);
            continue;
        }
        let mut next = changes.partition_point(|change| change.revision < revision);
        let end = changes.partition_point(|change| change.revision <= revision);
        let mut keys = Vec::new();
        for deletion in group {
            changes[next..deletion.at].iter().for_each(|change| list_key(&change.key[1..], &mut keys));
            next = deletion.at;
            keys = concatenate(keys, std::mem::take(&mut deletion.keys));
            for (key, record) in deletion.touched.drain(..) {
                batch.put(version_key(version_stem(&key), revision), record.into_bytes());
            }
        }
        let mut rest = Vec::new();
        changes[next..end].iter().for_each(|change| list_key(&change.key[1..], &mut rest));
        // Replaces the list of the other changes.
        batch.put(revision_key(revision), concatenate(keys, rest).into_boxed_slice());
    }
}

/// Reuses the allocation of the longer part.
fn concatenate<T>(mut front: Vec<T>, mut back: Vec<T>) -> Vec<T> {
    if front.len() >= back.len() {
        front.reserve_exact(back.len());
        front.append(&mut back);
        return front;
    }
    back.reserve_exact(front.len());
    back.splice(..0, front);
    back
}

/// Inserts the changes of a chunk's large deletions among its other `changes`, and returns what is missing from them.
pub(crate) fn merge(deferred: Vec<Deferred>, changes: &mut Vec<Change>) -> Vec<Omission> {
    let mut omissions = Vec::new();
    for deletion in deferred.into_iter().rev() {
        let Deferred { removal, at, changes: own, has_prevs, .. } = deletion;
        if own.is_none() || !has_prevs {
            let keys = [removal.first, removal.last];
            omissions.insert(0, Omission { revision: removal.revision, keys, has_changes: own.is_some() });
        }
        if let Some(own) = own {
            let later = changes.split_off(at);
            *changes = concatenate(concatenate(std::mem::take(changes), own), later);
        }
    }
    omissions
}
