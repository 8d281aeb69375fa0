//! The keys of a range that have changed since a revision, collected from the list of revisions.
//!
//! A paginated read passes the collection from page to page, so each page only adds the changes since the previous one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_core::{Direction, KvView, Result};

use crate::format::layout::{StoreRange, store_key, user_key, with_store_key};
use crate::format::revision_list::RevisionList;
use crate::history::past::revision_of;
use crate::store::scan::Scan;

/// The number of collections that wait for another page, and the maximum size of each.
const WAITING_MAX: usize = 8;
const WAITING_BYTES_MAX: usize = 2 << 20;
/// The maximum size of any collection. A store on disk can have more changed keys than fit in memory.
const BYTES_MAX: usize = 32 << 20;
const KEY_OVERHEAD: usize = 80;

/// The keys of `range` that have changed after `revision`, up to and including the revision `through`.
pub(crate) struct ChangedKeys {
    revision: u64,
    through: u64,
    range: StoreRange,
    /// The revision of the first change, by store key.
    first_changes: BTreeMap<Bytes, u64>,
    bytes: usize,
}

impl ChangedKeys {
    pub(crate) fn new(revision: u64, range: StoreRange) -> Self {
        Self { revision, through: revision, bytes: range.bounds_len(), range, first_changes: BTreeMap::new() }
    }

    /// Adds the changes up to `current`, the revision of the view. Returns `None` if the store has had more than `budget` of them,
    /// or if they need too much memory.
    pub(crate) fn update(mut self, view: &dyn KvView, current: u64, mut budget: usize) -> Result<Option<Self>> {
        if current.saturating_sub(self.through) > budget as u64 {
            return Ok(None);
        }
        let range = self.range.behind(None, Direction::Forward);
        let mut scan =
            Scan::new(view, StoreRange::revisions(self.through + 1, u64::MAX), Direction::Forward, usize::MAX);
        while let Some((stored, list)) = scan.next_pair()? {
            self.through = revision_of(&stored)?;
            let list = RevisionList::decode(list)?;
            let mut changes = list.changes();
            while let Some((key, _)) = changes.next()? {
                let Some(left) = budget.checked_sub(1) else { return Ok(None) };
                budget = left;
                if with_store_key(key, |key| range.contains(key) && !self.first_changes.contains_key(key)) {
                    self.first_changes.insert(store_key(key), self.through);
                    self.bytes += key.len() + KEY_OVERHEAD;
                    if self.bytes > BYTES_MAX {
                        return Ok(None);
                    }
                }
            }
        }
        Ok(Some(self))
    }

    /// The user keys in `part`, which must not be empty, that have changed up to `current`, each with its first change.
    pub(crate) fn iter<'a>(
        &'a self,
        part: &'a StoreRange,
        current: u64,
    ) -> impl DoubleEndedIterator<Item = (Bytes, u64)> + 'a {
        let part = part.behind(None, Direction::Forward);
        let changes = self.first_changes.range::<[u8], _>((part.start, part.end));
        // The previous page may have belonged to another reader with a newer view.
        changes.filter(move |(_, revision)| **revision <= current).map(|(key, revision)| (user_key(key), *revision))
    }
}

/// The collections of the most recent reads of a past revision.
#[derive(Default)]
pub(crate) struct Waiting(Mutex<VecDeque<ChangedKeys>>);

impl Waiting {
    /// Takes the collection that an earlier page has left, or starts a new one.
    pub(crate) fn take(&self, revision: u64, range: &StoreRange) -> ChangedKeys {
        let mut waiting = lock(&self.0);
        let found = waiting.iter().rposition(|keys| keys.revision == revision && keys.range.extends(range));
        found.and_then(|at| waiting.remove(at)).unwrap_or_else(|| ChangedKeys::new(revision, range.clone()))
    }

    pub(crate) fn put(&self, keys: ChangedKeys) {
        if keys.bytes <= WAITING_BYTES_MAX {
            let mut waiting = lock(&self.0);
            if waiting.len() == WAITING_MAX {
                waiting.pop_front();
            }
            waiting.push_back(keys);
        }
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).clear();
    }
}
