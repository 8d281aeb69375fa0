//! The live store, with the values that have been replaced since the view was opened.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_core::{Direction, Error, KeyRange, KvStore, KvView, Result};

use super::replaced::Replaced;
use crate::store::merge::{Merged, merge, until_none};
use crate::store::page::{Page, PageBudget, range_after, range_through};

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
    spilling: Spilling,
    /// `replaced` has all pairs, and the store is irrelevant.
    is_detached: bool,
    is_cancelled: bool,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Spilling {
    #[default]
    Working,
    /// Asking for room writes nothing, so every write asks again.
    WaitingForRoom,
    Failed,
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
        if past.replaced.memory_bytes() <= bytes
            || past.reads == past.reads_at_spill
            || past.spilling == Spilling::Failed
        {
            return;
        }
        let Err(error) = past.replaced.spill(directory) else {
            past.reads_at_spill = past.reads;
            past.spilling = Spilling::Working;
            return;
        };
        let spilling = if matches!(error, Error::NoSpace { .. }) { Spilling::WaitingForRoom } else { Spilling::Failed };
        if std::mem::replace(&mut past.spilling, spilling) != spilling {
            tracing::warn!(
                directory = %directory.display(),
                %error,
                "could not extend the temporary file of a snapshot or long read; writes may wait until it finishes"
            );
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
        let mut found = Page::new(PageBudget::new(limit, bytes_max));
        let mut step = PageBudget::new(limit, bytes_max);
        let mut passed: Option<Bytes> = None;
        loop {
            let rest = range_after(range, passed.as_ref(), direction);
            if rest.is_empty() || found.is_full() {
                return Ok(found.into_pairs());
            }
            if self.store.is_congested() {
                step.pairs = step.pairs.min(CONGESTED_STEP_MAX);
            }
            let mut live = self.store.scan_within(rest, step.pairs, step.bytes, direction)?;
            let past = self.past()?;
            if past.is_detached {
                live.clear();
            }
            let last = step.last_if_full(&live).cloned();
            let replaced = past.replaced.range(range_through(rest, last.as_ref(), direction), direction)?;
            let mut visited = 0;
            let mut paused_at = None;
            for merged in merge(live.into_iter().map(Ok), until_none(replaced), direction) {
                let pair = match merged? {
                    Merged::Stored(pair) => Some(pair),
                    Merged::Changed { key, change, .. } => {
                        visited += 1;
                        paused_at = (visited == REPLACED_STEP_MAX).then(|| key.clone());
                        change.map(|value| (key, value))
                    }
                };
                if let Some(pair) = pair
                    && !found.push(pair)
                {
                    return Ok(found.into_pairs());
                }
                if paused_at.is_some() {
                    break;
                }
            }
            passed = paused_at.or(last);
            if passed.is_none() {
                return Ok(found.into_pairs());
            }
            let wanted = if found.pairs().is_empty() {
                step.pairs.saturating_mul(2)
            } else {
                found.left().pairs.saturating_add(16)
            };
            step.pairs = wanted.min(STEP_MAX);
        }
    }
}
