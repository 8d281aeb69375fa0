//! Reads through the layers of a store: the recent writes, those that are being committed, and the latest commit.

use std::sync::{Arc, RwLock};

use d_engine_core::{Bytes, Direction, KeyRange, KvView, Result};

use crate::hidden::{HiddenRuns, Run};
use crate::recent::{Change, Recent, next};
use crate::tree::{Pair, Tree};
use crate::unpoisoned;

/// A scan fetches this many changes at first, and twice as many each time. Most scans pass far fewer changes than they return pairs.
const FIRST_CHANGES: usize = 16;

/// A commit and the writes that follow it. A view keeps them alive.
pub(crate) struct Layers {
    pub(crate) recent: Arc<RwLock<Recent>>,
    /// The writes that are being committed. They precede `recent`, and no longer change.
    pub(crate) frozen: Option<Arc<RwLock<Recent>>>,
    pub(crate) tree: Arc<Tree>,
    pub(crate) hidden: HiddenRuns,
}

impl Layers {
    pub(crate) fn on(tree: Tree) -> Self {
        Self { recent: Arc::default(), frozen: None, tree: Arc::new(tree), hidden: HiddenRuns::default() }
    }
}

/// The store as of one batch.
pub(crate) struct View {
    layers: Arc<Layers>,
    batch: u64,
}

impl View {
    pub(crate) fn of(layers: Arc<Layers>) -> Self {
        let batch = unpoisoned(layers.recent.read()).latest();
        Self { layers, batch }
    }

    /// Returns the uncommitted changes in a range, for a scan of up to `limit` pairs.
    fn changes(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> impl Iterator<Item = Change> {
        let mut step = limit.clamp(1, FIRST_CHANGES);
        let mut last: Option<Bytes> = None;
        let mut is_exhausted = false;
        let steps = std::iter::from_fn(move || {
            let rest = last.as_ref().map_or(range, |last| direction.range_after(range, last));
            if is_exhausted || rest.is_empty() {
                return None;
            }
            let mut changes = self.first_changes(rest, step, direction);
            let puts = changes.iter().enumerate().filter(|(_, (_, value))| value.is_some());
            match puts.map(|(at, _)| at).nth(step - 1) {
                Some(at) => changes.truncate(at + 1),
                None => is_exhausted = true,
            }
            last = changes.last().map(|(key, _)| key.clone());
            step *= 2;
            Some(changes)
        });
        steps.flatten()
    }

    /// The changes are complete up to the `limit`th that is not a deletion.
    fn first_changes(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Vec<Change> {
        let mut changes = unpoisoned(self.layers.recent.read()).scan(range, limit, direction, self.batch);
        if let Some(frozen) = &self.layers.frozen {
            let hidden = changes.iter().filter(|(_, value)| value.is_none()).count();
            changes.extend(unpoisoned(frozen.read()).scan(range, limit.saturating_add(hidden), direction, u64::MAX));
            // The sort is stable, so the newer change to a key comes first, and is kept.
            changes.sort_by(|(one, _), (other, _)| match direction {
                Direction::Forward => one.cmp(other),
                Direction::Backward => other.cmp(one),
            });
            changes.dedup_by(|one, other| one.0 == other.0);
        }
        changes
    }
}

impl KvView for View {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let change = unpoisoned(self.layers.recent.read()).get(key, self.batch);
        let change = change.or_else(|| unpoisoned(self.layers.frozen.as_ref()?.read()).get(key, u64::MAX));
        change.map_or_else(|| self.layers.tree.get(key), Ok)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<Pair>> {
        self.scan_within(range, limit, usize::MAX, direction)
    }

    fn scan_within(&self, range: KeyRange<'_>, limit: usize, bytes: usize, direction: Direction) -> Result<Vec<Pair>> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let mut changes = self.changes(range, limit, direction).peekable();
        let Layers { tree, hidden, recent, .. } = &*self.layers;
        let mut pairs = Some(tree.pairs(range)?.fuse());
        let mut found = Vec::new();
        let mut size = 0;
        let mut waiting = None;
        // The hidden pairs since the last visible one.
        let mut run = None;
        let mut skipped_bytes = 0;
        while found.len() < limit && size < bytes {
            if waiting.is_none() {
                waiting = pairs.as_mut().and_then(|pairs| next(pairs, direction)).transpose()?;
            }
            let change = changes.next_if(|(changed, _)| match (&waiting, direction) {
                (None, _) => true,
                (Some((key, _)), Direction::Forward) => changed <= key,
                (Some((key, _)), Direction::Backward) => changed >= key,
            });
            let pair = match change {
                Some((changed, value)) => {
                    if let Some((key, old)) = waiting.take_if(|(key, _)| *key == changed) {
                        skipped_bytes += old.len();
                        let known = hidden.around(&key, key.len() + old.len(), self.batch);
                        if known.first != known.last {
                            let rest = beyond(&known, range, direction);
                            pairs = if rest.is_empty() { None } else { Some(tree.pairs(rest)?.fuse()) };
                        }
                        run = Some(run.into_iter().fold(known, Run::join));
                    }
                    value.map(|value| (changed, value))
                }
                None if waiting.is_some() => {
                    hidden.record(run.take());
                    waiting.take()
                }
                None => break,
            };
            found.extend(pair.inspect(|(key, value)| size += key.len() + value.len()));
        }
        hidden.record(run);
        if skipped_bytes > 0 {
            unpoisoned(recent.read()).note_skipped(skipped_bytes);
        }
        Ok(found)
    }
}

/// The part of `range` that a scan reaches after `run`.
fn beyond<'a>(run: &'a Run, range: KeyRange<'a>, direction: Direction) -> KeyRange<'a> {
    match direction {
        Direction::Forward => direction.range_after(range, &run.last),
        Direction::Backward => direction.range_after(range, &run.first),
    }
}
