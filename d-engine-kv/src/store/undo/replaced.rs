//! The values that have been replaced since a view was opened: the latest in memory, and earlier ones in a file.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::ops::Bound;
use std::path::Path;

use bytes::Bytes;
use d_engine_core::{Direction, Error, KeyRange, Result};

use super::spill::Spill;
use crate::store::merge::{compare, directed};

/// The memory that a replaced pair occupies in addition to its key and value.
pub(super) const OVERHEAD_BYTES: usize = 128;

/// The value is `None` for a key that did not exist.
pub(super) type Pair = (Bytes, Option<Bytes>);

/// Writes do not read the file, so a key can be recorded again after each spill. Its first value counts.
#[derive(Default)]
pub(super) struct Replaced {
    latest: BTreeMap<Bytes, Option<Bytes>>,
    bytes: usize,
    spill: Option<Spill>,
}

impl Replaced {
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_in_memory(&self, key: &[u8]) -> bool {
        self.latest.contains_key(key)
    }

    pub(super) fn add(&mut self, (key, value): &Pair) {
        if let Entry::Vacant(entry) = self.latest.entry(key.clone()) {
            self.bytes += OVERHEAD_BYTES + key.len() + entry.insert(value.clone()).as_ref().map_or(0, Bytes::len);
        }
    }

    /// Moves the pairs in memory to a file in `directory`. After an error, they stay in memory.
    ///
    /// `NoSpace` means that no write was attempted.
    pub(super) fn spill(&mut self, directory: &Path) -> Result<()> {
        let failed = |error: io::Error| Error::io("writing a temporary file", error);
        let spill = self.spill.take().map_or_else(|| Spill::create(directory), Ok).map_err(failed)?;
        let spill = self.spill.insert(spill);
        spill.admit(self.bytes as u64, directory)?;
        spill.append(&self.latest).map_err(failed)?;
        (self.latest, self.bytes) = (BTreeMap::new(), 0);
        Ok(())
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Pair>> {
        self.range(KeyRange { start: Bound::Included(key), end: Bound::Included(key) }, Direction::Forward)?()
    }

    /// Returns a function that yields the pairs of a range in order.
    pub(super) fn range<'a>(
        &'a self,
        range: KeyRange<'a>,
        direction: Direction,
    ) -> Result<impl FnMut() -> Result<Option<Pair>> + 'a> {
        let order = move |one: &Bytes, other: &Bytes| compare(one, other, direction);
        let mut latest = directed(self.latest.range::<[u8], _>((range.start, range.end)), direction).peekable();
        // The next entry of each run, and the rest of that run.
        let mut runs = Vec::new();
        for mut run in self.spill.iter().flat_map(move |spill| spill.runs(range, direction)) {
            if let Some(head) = run.next() {
                runs.push((Some(head.map_err(unreadable)?), run));
            }
        }
        Ok(move || {
            // Among equal keys, this is the one of the oldest run.
            let first = runs.iter().filter_map(|(head, _)| head.as_ref()).min_by(|one, other| order(&one.0, &other.0));
            let first = first.filter(|(key, _)| latest.peek().is_none_or(|(other, _)| order(key, other).is_le()));
            let Some(((key, extent), spill)) = first.cloned().zip(self.spill.as_ref()) else {
                return Ok(latest.next().map(|(key, value)| (key.clone(), value.clone())));
            };
            latest.next_if(|(other, _)| **other == key);
            for (head, run) in runs.iter_mut().filter(|(head, _)| head.as_ref().is_some_and(|head| head.0 == key)) {
                *head = run.next().transpose().map_err(unreadable)?;
            }
            Ok(Some((key, extent.map(|extent| spill.read(extent)).transpose().map_err(unreadable)?)))
        })
    }
}

/// Not `Corrupt` or `Io`, which would blame the store.
fn unreadable(error: io::Error) -> Error {
    Error::backend(format!("could not read the temporary file of a snapshot or long read: {error}"))
}
