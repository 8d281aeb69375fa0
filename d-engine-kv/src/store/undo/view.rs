//! The live store, with the values that have been replaced since the view was opened.

use std::ops::Bound;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_core::{Direction, Error, KeyRange, KvStore, KvView, Result};

use super::replaced::Replaced;

/// A scan that finds only new keys continues in growing steps, up to this many pairs.
const STEP_MAX: usize = 1_024;
/// A store without views may block writes during a scan.
const CONGESTED_STEP_MAX: usize = 32;
/// Writes get a turn after a scan has passed this many replaced keys.
const REPLACED_STEP_MAX: usize = if cfg!(test) { 3 } else { 2_048 };

pub(super) struct UndoView {
    store: Arc<dyn KvStore>,
    /// The only keys that will be read, if they are known.
    keys: Option<Vec<Bytes>>,
    /// Consulted after each read of the store, so that it covers every write that the read has seen.
    past: Mutex<Past>,
}

#[derive(Default)]
struct Past {
    replaced: Replaced,
    reads: u64,
    reads_at_spill: u64,
    has_spill_failed: bool,
    /// `replaced` has all pairs, and the store is irrelevant.
    is_detached: bool,
    is_cancelled: bool,
}

impl UndoView {
    pub(super) fn new(store: Arc<dyn KvStore>, keys: Option<Vec<Bytes>>) -> Self {
        Self { store, keys, past: Mutex::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        lock(&self.past).replaced.memory_bytes()
    }

    pub(super) fn reads(&self) -> u64 {
        lock(&self.past).reads
    }

    /// Whether the view needs the current value of `key` before that is replaced.
    pub(super) fn lacks(&self, key: &Bytes) -> bool {
        let past = lock(&self.past);
        self.covers(key) && !past.is_cancelled && !past.replaced.is_in_memory(key)
    }

    /// Records current values, which count only for the keys that have not been replaced before.
    pub(super) fn keep(&self, current: &[(Bytes, Option<Bytes>)]) {
        let Past { replaced, is_cancelled, .. } = &mut *lock(&self.past);
        current.iter().filter(|(key, _)| !*is_cancelled && self.covers(key)).for_each(|pair| replaced.add(pair));
    }

    /// Moves the replaced values to a file if they exceed `bytes`. A view that is not being read gets no disk space.
    pub(super) fn spill_above(&self, bytes: usize, directory: &Path) {
        let mut past = lock(&self.past);
        if past.replaced.memory_bytes() > bytes && past.reads > past.reads_at_spill && !past.has_spill_failed {
            past.reads_at_spill = past.reads;
            if let Err(error) = past.replaced.spill(directory) {
                past.has_spill_failed = true;
                tracing::warn!(
                    directory = %directory.display(),
                    %error,
                    "could not extend the temporary file of a snapshot or long read; writes may wait until it finishes"
                );
            }
        }
    }

    /// Makes the view independent of the store, given all of its current pairs.
    pub(super) fn detach(&self, current: &[(Bytes, Option<Bytes>)]) {
        self.keep(current);
        lock(&self.past).is_detached = true;
    }

    /// Frees the memory and the file, and fails all further reads.
    pub(super) fn cancel(&self) {
        *lock(&self.past) = Past { is_cancelled: true, ..Past::default() };
    }

    /// Turns a value that was just read from the store into that of the view.
    pub(super) fn undo(&self, key: &[u8], live: Option<Bytes>) -> Result<Option<Bytes>> {
        let past = self.past()?;
        Ok(past.replaced.get(key)?.map_or(live.filter(|_| !past.is_detached), |(_, value)| value))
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
            let mut next_old = past.replaced.range(rest, direction)?;
            let (mut old, mut live) = (next_old()?, page.into_iter().peekable());
            let (mut visited, mut paused_at) = (0, None);
            while paused_at.is_none() && (old.is_some() || live.peek().is_some()) {
                let is_next = |key: &Bytes, other: &Bytes| if is_forward { key <= other } else { key >= other };
                let pair = match old.take_if(|(key, _)| live.peek().is_none_or(|(other, _)| is_next(key, other))) {
                    Some((key, value)) => {
                        live.next_if(|(other, _)| *other == key);
                        (old, visited) = (next_old()?, visited + 1);
                        paused_at = (visited == REPLACED_STEP_MAX).then(|| key.clone());
                        value.map(|value| (key, value))
                    }
                    None => live.next(),
                };
                found.extend(pair.inspect(|pair| bytes += len(pair)));
                if found.len() == limit || bytes >= bytes_max.max(1) {
                    return Ok(found);
                }
            }
            drop(next_old);
            let last = paused_at.or(last);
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
