//! The live store, with the values that have been replaced since the view was opened.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_core::{Direction, Error, KeyRange, KvStore, KvView, Result};

/// The memory that a replaced pair occupies in addition to its key and value.
pub(super) const OVERHEAD_BYTES: usize = 128;
/// A scan that finds only new keys continues in growing steps, up to this many pairs.
const STEP_MAX: usize = 1_024;
/// A store without views may block writes during a scan.
const CONGESTED_STEP_MAX: usize = 32;

pub(super) struct UndoView {
    store: Arc<dyn KvStore>,
    /// The only keys that will be read, if they are known.
    keys: Option<Vec<Bytes>>,
    /// Consulted after each read of the store, so that it covers every write that the read has seen.
    past: Mutex<Past>,
}

#[derive(Default)]
struct Past {
    /// `None` for a key that did not exist.
    replaced: BTreeMap<Bytes, Option<Bytes>>,
    bytes: usize,
    reads: u64,
    /// `replaced` has all pairs, and the store is irrelevant.
    is_detached: bool,
    is_cancelled: bool,
}

impl UndoView {
    pub(super) fn new(store: Arc<dyn KvStore>, keys: Option<Vec<Bytes>>) -> Self {
        Self { store, keys, past: Mutex::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        lock(&self.past).bytes
    }

    pub(super) fn reads(&self) -> u64 {
        lock(&self.past).reads
    }

    /// Whether the view needs the current value of `key` before that is replaced.
    pub(super) fn lacks(&self, key: &Bytes) -> bool {
        let past = lock(&self.past);
        self.covers(key) && !past.is_cancelled && !past.replaced.contains_key(key)
    }

    /// Records current values, except for the keys that have been replaced before.
    pub(super) fn keep(&self, current: &[(Bytes, Option<Bytes>)]) {
        let Past { replaced, bytes, is_cancelled, .. } = &mut *lock(&self.past);
        for (key, value) in current.iter().filter(|(key, _)| !*is_cancelled && self.covers(key)) {
            if let Entry::Vacant(entry) = replaced.entry(key.clone()) {
                *bytes += OVERHEAD_BYTES + key.len() + entry.insert(value.clone()).as_ref().map_or(0, Bytes::len);
            }
        }
    }

    /// Makes the view independent of the store, given all of its current pairs.
    pub(super) fn detach(&self, current: &[(Bytes, Option<Bytes>)]) {
        self.keep(current);
        lock(&self.past).is_detached = true;
    }

    /// Frees the memory, and fails all further reads.
    pub(super) fn cancel(&self) {
        *lock(&self.past) = Past { is_cancelled: true, ..Past::default() };
    }

    /// Turns a value that was just read from the store into that of the view.
    pub(super) fn undo(&self, key: &[u8], live: Option<Bytes>) -> Result<Option<Bytes>> {
        let past = self.past()?;
        Ok(past.replaced.get(key).map_or(live.filter(|_| !past.is_detached), Clone::clone))
    }

    fn covers(&self, key: &Bytes) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.contains(key))
    }

    fn past(&self) -> Result<MutexGuard<'_, Past>> {
        let mut past = lock(&self.past);
        past.reads += 1;
        if past.is_cancelled { Err(Error::backend("too much data was replaced during the read")) } else { Ok(past) }
    }
}

impl KvView for UndoView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.undo(key, self.store.get(key)?)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.scan_within(range, limit, usize::MAX, direction)
    }

    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes_max: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let is_forward = direction == Direction::Forward;
        let (mut found, mut bytes, mut step, mut passed) = (Vec::new(), 0, limit, None::<Bytes>);
        loop {
            let mut rest = range;
            if let Some(key) = &passed {
                *(if is_forward { &mut rest.start } else { &mut rest.end }) = Bound::Excluded(key);
            }
            if rest.is_empty() || limit == 0 {
                return Ok(found);
            }
            if self.store.is_congested() {
                step = step.min(CONGESTED_STEP_MAX);
            }
            let mut page = self.store.scan_within(rest, step, bytes_max.max(1), direction)?;
            let past = self.past()?;
            page.retain(|_| !past.is_detached);
            let is_cut = page.len() >= step || page.iter().map(len).sum::<usize>() >= bytes_max;
            let last = page.last().filter(|_| is_cut).map(|(key, _)| key.clone());
            if let Some(key) = &last {
                *(if is_forward { &mut rest.end } else { &mut rest.start }) = Bound::Included(key);
            }
            let mut replaced = past.replaced.range::<[u8], _>((rest.start, rest.end));
            let mut old =
                std::iter::from_fn(|| if is_forward { replaced.next() } else { replaced.next_back() }).peekable();
            let mut live = page.into_iter().peekable();
            while old.peek().is_some() || live.peek().is_some() {
                let is_next = |key: &Bytes, other: &Bytes| if is_forward { key <= other } else { key >= other };
                let pair = match old.next_if(|(key, _)| live.peek().is_none_or(|(other, _)| is_next(key, other))) {
                    Some((key, value)) => {
                        live.next_if(|(other, _)| other == key);
                        value.clone().map(|value| (key.clone(), value))
                    }
                    None => live.next(),
                };
                found.extend(pair.inspect(|pair| bytes += len(pair)));
                if found.len() == limit || bytes >= bytes_max.max(1) {
                    return Ok(found);
                }
            }
            if last.is_none() {
                return Ok(found);
            }
            let missing = limit - found.len();
            (passed, step) = (last, if found.is_empty() { step.saturating_mul(2) } else { missing + 16 }.min(STEP_MAX));
        }
    }
}

fn len((key, value): &(Bytes, Bytes)) -> usize {
    key.len() + value.len()
}
