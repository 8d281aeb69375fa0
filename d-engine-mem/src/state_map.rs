//! The contents of an in-memory store: an ordered map, and an undo log for the history that the state machine writes.
//!
//! Together they behave exactly like one ordered map, for any keys. The log takes the part of a batch that adds whole new revisions or
//! deletes its oldest ones. Everything else goes to the map: loaded history, large deletions, and long keys. Any other write to a
//! revision in the log first moves that revision to the map, so no pair is ever in both.

#[cfg(test)]
mod tests;

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange, KvView, Result, WriteBatch, WriteOp};

use crate::OrderedMap;
use crate::ordered_map::key_of;
use crate::shared_map::Contents;
use crate::undo::{UndoLog, keys};

/// An ordered map that stores the key-value state machine's history compactly. A clone is a view, and costs O(1).
#[derive(Debug, Clone, Default)]
pub struct StateMap {
    map: OrderedMap,
    /// `None` while it is empty.
    undo: Option<Arc<UndoLog>>,
    /// The map has no history of later revisions.
    mapped_through: u64,
}

impl StateMap {
    /// See [`OrderedMap::from_sorted`].
    ///
    /// # Errors
    /// The iterator's first error; `Invalid` for keys that are out of order.
    pub fn from_sorted(sorted: impl IntoIterator<Item = Result<(Bytes, Bytes)>>) -> Result<Self> {
        let mut mapped_through = 0;
        let map = OrderedMap::from_sorted(sorted.into_iter().inspect(|pair| {
            if let Some((_, revision)) = pair.as_ref().ok().and_then(|(key, _)| keys::split(key)) {
                mapped_through = revision.max(mapped_through);
            }
        }))?;
        Ok(Self { map, undo: None, mapped_through })
    }

    /// Whether there are no pairs.
    pub fn is_empty(&self) -> bool {
        self.map.is_empty() && self.undo.is_none()
    }

    /// See [`OrderedMap::get_many`].
    pub fn get_many(&self, keys: &[Bytes]) -> Vec<Option<Bytes>> {
        let mut values = self.map.get_many(keys);
        if let Some(undo) = &self.undo {
            for (key, value) in keys.iter().zip(&mut values).filter(|(_, value)| value.is_none()) {
                *value = undo.value(key);
            }
        }
        values
    }

    /// See [`OrderedMap::scan`].
    pub fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Vec<(Bytes, Bytes)> {
        let mut pairs = self.map.scan(range, limit, direction);
        let Some(undo) = &self.undo else { return pairs };
        let mut range = KeyRange { start: range.start, end: range.end };
        // The log's pairs beyond a full page would be discarded.
        if let Some((last, _)) = pairs.last().filter(|_| pairs.len() == limit) {
            match direction {
                Direction::Forward => range.end = Bound::Excluded(last),
                Direction::Backward => range.start = Bound::Excluded(last),
            }
        }
        if !keys::overlap(range) {
            return pairs;
        }
        let logged = undo.scan(range, limit, direction);
        if pairs.is_empty() {
            return logged;
        }
        pairs.extend(logged);
        // A stable sort merges two sorted runs in linear time.
        match direction {
            Direction::Forward => pairs.sort_by(|left, right| left.0.cmp(&right.0)),
            Direction::Backward => pairs.sort_by(|left, right| right.0.cmp(&left.0)),
        }
        pairs.truncate(limit);
        pairs
    }

    /// Returns all pairs in ascending order.
    pub fn pairs(&self) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        const PAGE: usize = 256;
        let mut last: Option<Bytes> = None;
        let pages = std::iter::from_fn(move || {
            let rest =
                KeyRange { start: last.as_deref().map_or(Bound::Unbounded, Bound::Excluded), end: Bound::Unbounded };
            let page = self.scan(rest, PAGE, Direction::Forward);
            last = Some(page.last()?.0.clone());
            Some(page)
        });
        pages.flatten()
    }

    /// See [`OrderedMap::write`].
    pub fn write(&mut self, batch: &WriteBatch) -> impl Sized + use<> {
        let (ops, mut from_map, mut from_log) = (&batch.ops, Vec::new(), Vec::new());
        // The operations in `start..at` are for the map, which is faster with many at once.
        let (mut start, mut at) = (0, 0);
        // A large deletion writes thousands of keys of one revision, which needs to be evicted only once.
        let mut evicted: Option<u64> = None;
        while let Some(op) = ops.get(at) {
            let Some((_, revision)) = keys::split(key_of(op)).filter(|(_, revision)| Some(*revision) != evicted) else {
                at += 1;
                continue;
            };
            let undo = Arc::make_mut(self.undo.get_or_insert_default());
            let count = match op {
                WriteOp::Put(..) => undo.append(&ops[at..], self.mapped_through),
                WriteOp::Delete(_) => undo.remove_oldest(&ops[at..], &mut from_log),
            };
            if count > 0 {
                self.map.write_ops(&ops[start..at], &mut from_map);
                (start, at) = (at + count, at + count);
                continue;
            }
            // None of the pending operations concerns this revision if it is still in the log.
            for (key, value) in undo.evict(revision) {
                self.map.insert(key, value);
            }
            (self.mapped_through, evicted) = (revision.max(self.mapped_through), Some(revision));
            at += 1;
        }
        self.map.write_ops(&ops[start..], &mut from_map);
        self.undo.take_if(|undo| undo.is_empty());
        (from_map, from_log)
    }

    /// The map, unless the log may hold a part of the range.
    fn map_with_all_of(&self, range: KeyRange<'_>) -> Option<&OrderedMap> {
        (self.undo.is_none() || !keys::overlap(range)).then_some(&self.map)
    }
}

impl Contents for StateMap {
    fn value(&self, key: &[u8]) -> Option<Bytes> {
        self.map.value(key).or_else(|| self.undo.as_ref()?.value(key))
    }

    fn memory_bytes(&self) -> usize {
        self.map.memory_bytes() + self.undo.as_ref().map_or(0, |undo| undo.memory_bytes())
    }
}

impl KvView for StateMap {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.value(key))
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        Ok(Self::scan(self, range, limit, direction))
    }

    fn count_keys(&self, range: KeyRange<'_>) -> Option<u64> {
        self.map_with_all_of(range)?.count_keys(range)
    }

    fn visit_pairs(&self, range: KeyRange<'_>, f: &mut dyn FnMut(&[u8], &[u8])) -> bool {
        self.map_with_all_of(range).is_some_and(|map| map.visit_pairs(range, f))
    }
}
