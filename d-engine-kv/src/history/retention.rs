//! Removes compacted history from this replica's store, in bounded steps.
//!
//! Compacted history is not part of the replicated state, so each replica removes it at its own pace, oldest revision first.

use std::ops::Range;

use d_engine_core::{Direction, KvStore, Result, WriteBatch};

use crate::format::history_ops::HistoryOps;
use crate::format::layout::StoreRange;
use crate::format::revision_list::RevisionList;
use crate::format::stub::record_len;
use crate::history::change::Change;
use crate::history::deferred::Deferred;
use crate::history::holds::Holds;
use crate::history::past::revision_of;
use crate::history::size::{self, HistorySize};
use crate::store::deferred_delete::SweptStore;
use crate::store::scan::{Present, Scan};
use crate::tables::Kept;

/// Changes that one background step removes. Readers of an in-memory store wait for one step at most.
const REMOVED_PER_STEP: usize = 1_024;
/// A store that may wait takes each step in this many parts, so that a tick can end in time.
const PARTS_ON_DISK: usize = 8;
/// The maximum number of steps per tick.
const STEPS_PER_TICK: usize = 24;
/// Small chunks pool their shares of the removal until they reach this many changes, because each removal has a fixed cost.
const REMOVED_PER_CHUNK_MIN: usize = 512;
/// The maximum number of shares in a pool, so that a single put stays quick enough to be applied inline.
const POOLED_SHARES_MAX: usize = 8;
/// The maximum number of changes that a chunk removes, unless its own share is larger.
const REMOVED_PER_CHUNK_MAX: usize = 32 * 1_024;
/// With this many puts between two ticks, the chunks keep up with the removal, and a tick takes only one step.
/// Other changes do not count, so a node that is over its quota frees memory quickly.
const BUSY_PUTS: Range<usize> = 100..REMOVED_PER_CHUNK_MAX / 2;
/// Holds may always keep this many bytes of compacted history, however low the limit on history is.
const HELD_BYTES_MIN: u64 = 32 << 20;

/// The history that is physically in the store.
pub(crate) struct Retention {
    /// The settings and the revision that the store has.
    kept: Option<Kept>,
    revision: u64,
    removal: Removal,
    size: HistorySize,
    /// The puts since the last tick, in chunks that had history to remove.
    puts: usize,
    /// The number of changes that earlier chunks have left for the next one to remove.
    owed: usize,
}

/// How far the removal has come.
#[derive(Clone, Default)]
pub(crate) struct Removal {
    /// The store has no history of this revision or earlier ones.
    through: u64,
    /// A revision that is partly removed, and its remaining changes.
    partial: Option<(u64, RevisionList)>,
    /// History is off, and none is left.
    is_complete: bool,
}

impl Retention {
    /// For a store that was just opened or replaced.
    pub(crate) fn new(kept: Option<Kept>, revision: u64, holds: &Holds) -> Self {
        if let Some(kept) = kept {
            holds.resume(kept.compacted);
        }
        let size = HistorySize::new(kept.map_or(revision, |kept| kept.compacted), revision);
        Self { kept, revision, removal: Removal::default(), size, puts: 0, owed: 0 }
    }

    pub(crate) fn kept(&self) -> Option<Kept> {
        self.kept
    }

    /// The estimated size of all stored history.
    pub(crate) fn bytes(&self) -> u64 {
        self.size.total()
    }

    /// Whether [`bytes`](Self::bytes) includes the history that the store had when it was opened.
    pub(crate) fn is_measured(&self) -> bool {
        !self.size.is_surveying()
    }

    /// Adds the removal of some compacted history to the batch of a chunk. Chunks remove more than they add, so that removal
    /// keeps up with any load. Pass the result to [`written`](Self::written) once the batch is written.
    pub(crate) fn plan_with_chunk(
        &mut self,
        store: &SweptStore,
        holds: &Holds,
        changes: &[Change],
        batch: &mut WriteBatch,
    ) -> Result<Option<Removal>> {
        let Some(last) = self.release(store, holds) else { return Ok(None) };
        self.puts += changes.iter().filter(|change| change.record.is_some()).count();
        let share = 2 * changes.len() + if store.is_congested() { 1 } else { 16 };
        self.owed += share;
        let is_due = self.owed >= REMOVED_PER_CHUNK_MIN.min(POOLED_SHARES_MAX * share);
        if !is_due && (self.owed as u64) < last.saturating_sub(self.removal.through) {
            return Ok(None);
        }
        let owed = std::mem::take(&mut self.owed);
        self.plan(store, holds, owed.min(REMOVED_PER_CHUNK_MAX.max(share)), batch)
    }

    /// Records a chunk that was written. `kept` and `revision` describe the state after it.
    pub(crate) fn written(
        &mut self,
        removal: Option<Removal>,
        (changes, deferred): (&[Change], &[Deferred]),
        (kept, revision): (Option<Kept>, u64),
        holds: &Holds,
    ) {
        (self.kept, self.revision) = (kept, revision);
        if let Some(removal) = removal {
            self.removed(removal);
        }
        let Some(kept) = kept else { return };
        holds.resume(kept.compacted);
        self.removal.is_complete = false;
        let sizes = deferred.iter().filter_map(|deletion| Some((deletion.removal.revision, deletion.history_bytes()?)));
        let mut sizes = sizes.peekable();
        for group in changes.chunk_by(|left, right| left.revision == right.revision) {
            while let Some((revision, bytes)) = sizes.next_if(|(revision, _)| *revision <= group[0].revision) {
                self.size.add(revision, bytes);
            }
            let key_bytes: usize = group.iter().map(|change| change.key.len() - 1).sum();
            let record_bytes: usize = group.iter().flat_map(|change| &change.prev).map(|prev| record_len(prev)).sum();
            let bytes = size::of_revision(group.len() as u64, key_bytes as u64, record_bytes as u64);
            self.size.add(group[0].revision, bytes);
        }
        sizes.for_each(|(revision, bytes)| self.size.add(revision, bytes));
    }

    /// Whether [`maintain`](Self::maintain) has anything to do.
    pub(crate) fn has_work(&self, holds: &Holds) -> bool {
        self.removable_through(holds).is_some() || self.size.is_surveying()
    }

    /// Does the background work of one tick: one step, and more while there is time.
    pub(crate) fn maintain(&mut self, store: &SweptStore, holds: &Holds, has_time: &dyn Fn() -> bool) -> Result<()> {
        let steps = if BUSY_PUTS.contains(&std::mem::take(&mut self.puts)) { 1 } else { STEPS_PER_TICK };
        let parts = if store.never_waits() { 1 } else { PARTS_ON_DISK };
        for _ in (0..steps * parts).take_while(|step| *step == 0 || has_time()) {
            let mut batch = WriteBatch::new();
            match self.plan(store, holds, REMOVED_PER_STEP / parts, &mut batch)? {
                Some(removal) => {
                    if !batch.ops.is_empty() {
                        store.write(batch)?;
                    }
                    self.removed(removal);
                }
                None => {
                    self.size.survey(&Present(store))?;
                    self.size.remove_through(self.removal.through);
                }
            }
        }
        Ok(())
    }

    /// Returns the revision to compact if the history exceeds `limit`, and cancels the holds that keep too much compacted history.
    pub(crate) fn enforce(&self, limit: u64, holds: &Holds) -> Option<u64> {
        let compacted = self.kept?.compacted;
        let held_max = limit.max(HELD_BYTES_MIN);
        // The largest revision does not count, or a large delete could never return the records that it deleted.
        if self.size.total() > held_max
            && let Some(revision) = self.size.cut(compacted, held_max.saturating_add(self.size.largest_part()))
        {
            holds.cancel_before(revision);
        }
        self.size.cut(u64::MAX, limit).filter(|revision| *revision > compacted)?;
        // Leaves room, or every write would cause another compaction.
        self.size.cut(u64::MAX, limit - limit / 8)
    }

    /// Adds the removal of up to `left` changes to `batch`. Returns `None` if there is nothing to remove.
    fn plan(
        &self,
        store: &SweptStore,
        holds: &Holds,
        mut left: usize,
        batch: &mut WriteBatch,
    ) -> Result<Option<Removal>> {
        let Some(last) = self.release(store, holds) else { return Ok(None) };
        let Removal { mut through, mut partial, .. } = self.removal.clone();
        let first = partial.as_ref().map_or(through, |(revision, _)| *revision) + 1;
        let view = Present(store);
        let mut scan = Scan::new(&view, StoreRange::revisions(first, last + 1), Direction::Forward, left);
        let (mut ops, mut is_complete) = (HistoryOps::for_changes(left), false);
        while left > 0 {
            let (revision, list) = match partial.take() {
                Some(partial) => partial,
                None => match scan.next_pair()? {
                    Some((stored, list)) => (revision_of(&stored)?, RevisionList::decode(list)?),
                    None => {
                        (through, is_complete) = (last, self.kept.is_none());
                        break;
                    }
                },
            };
            let before = left;
            let mut changes = list.changes();
            while left > 0
                && let Some((key, inline)) = changes.next()?
            {
                if inline.is_none() {
                    ops.delete_version(key, revision);
                }
                left -= 1;
            }
            if changes.unread_key_bytes() == 0 {
                // Deleted last, because it is the only way to find the versions after a restart.
                ops.delete_list(revision);
                (through, left) = (revision, left.min(before - 1));
            } else {
                partial = Some((revision, list.rest(&changes)));
            }
        }
        ops.add_to(batch, store.copies_short_values());
        Ok(Some(Removal { through, partial, is_complete }))
    }

    /// Like [`removable_through`](Self::removable_through), and stops the store from adding to that history.
    pub(crate) fn release(&self, store: &SweptStore, holds: &Holds) -> Option<u64> {
        let last = self.removable_through(holds);
        store.release_history(last.unwrap_or(self.removal.through));
        last
    }

    /// The last revision whose history may be removed, unless that has been done.
    fn removable_through(&self, holds: &Holds) -> Option<u64> {
        match self.kept {
            None => (!self.removal.is_complete).then_some(self.revision),
            Some(kept) if kept.compacted <= self.removal.through => None,
            Some(kept) => Some(holds.release(kept.compacted)).filter(|last| *last > self.removal.through),
        }
    }

    fn removed(&mut self, removal: Removal) {
        self.size.remove_through(removal.through);
        self.removal = removal;
    }
}
