//! A store wrapper in which large deletions take effect immediately, and are executed later in small steps.
//!
//! Removing a million records takes seconds, and a batch that does so needs more memory than the records. So the entry stores only
//! a [`Removal`]. Until [`SweptStore::sweep`] has completed it, every read returns exactly the pairs that the store will hold
//! afterwards: the records and their entries in the lease index are hidden, and they appear in the history instead. Queries,
//! snapshots and digests therefore do not depend on how far a replica has swept.
//!
//! Moving a record to the history copies it. While the disk is [short of space](Shortage), the sweep therefore waits until the
//! removal's revision is compacted, and then only deletes.
//!
//! It hides the [staging area](crate::store::staging) in the same way.

mod shortage;
mod view;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use bytes::Bytes;
use d_engine_core::{Direction, Error, KeyRange, KvStore, KvView, Result, WriteBatch, WriteOp};

use crate::format::layout::{is_user_key, user_key};
use crate::format::stub::ValueRef;
use crate::store::removal::Removal;
use crate::store::scan::Present;
use crate::store::staging::{self, StagedView};
pub(crate) use shortage::Shortage;
pub(crate) use view::SweptView;

/// How many keys the range deletions and lease revocations of one chunk remove directly. A sweep visits a quarter as many records.
/// Every other write visits at least a 32nd, so that removals complete even if nobody calls `sweep`.
const DIRECT_KEYS_MAX: usize = 4_096;
/// The same while records stay in place, where each key that is removed directly needs a removal of its own.
const SHORT_DIRECT_KEYS_MAX: usize = 16;
/// A write sweeps this many times the records and bytes that it adds, so that removals keep up with any load.
const SWEPT_PER_PUT: usize = 2;
/// While this many deletions are pending, only those that exceed the memory budget are deferred, because reads check each of them.
const PENDING_MAX: usize = 128;
/// A step ends early once its records reach this many bytes.
const STEP_BYTES: usize = 4 << 20;

/// Wraps the state machine's store, which must have views. Only one thread at a time may write or sweep.
pub(crate) struct SweptStore {
    inner: Arc<dyn KvStore>,
    is_in_memory: bool,
    /// Odd while the store may hold removals or staged values. A read that sees the same even number before and after it has missed none.
    epoch: AtomicU64,
    pending: AtomicUsize,
    /// The number of the last value that may have been staged, or 0 if the area is empty.
    staged: AtomicU64,
    direct_keys_max: AtomicUsize,
    /// No reader needs the records that were deleted up to this revision.
    released: AtomicU64,
    pub(crate) shortage: Shortage,
}

impl SweptStore {
    pub(crate) fn open(inner: Arc<dyn KvStore>) -> Result<Self> {
        let removals = Removal::load(&Present(&*inner))?;
        let pending = removals.len();
        let staged = staging::last_number(&Present(&*inner))?;
        let epoch = AtomicU64::new((pending > 0 || staged > 0).into());
        Ok(Self {
            is_in_memory: inner.memory_bytes().is_some(),
            inner,
            epoch,
            pending: pending.into(),
            staged: staged.into(),
            direct_keys_max: DIRECT_KEYS_MAX.into(),
            released: AtomicU64::new(0),
            shortage: Shortage::new(&removals),
        })
    }

    pub(crate) fn set_direct_keys_max(&self, keys: usize) {
        self.direct_keys_max.store(keys, SeqCst);
    }

    /// How many keys the next chunk should remove directly; `None` for any number.
    pub(crate) fn direct_keys_max(&self, has_history: bool) -> Option<usize> {
        let keys = self.direct_keys_max.load(SeqCst);
        if has_history && self.shortage.list_room() > 0 {
            return Some(keys.min(SHORT_DIRECT_KEYS_MAX));
        }
        (self.pending.load(SeqCst) < PENDING_MAX).then_some(keys)
    }

    /// Lets the removals up to `revision` drop their records instead of moving them to the history.
    pub(crate) fn release_history(&self, revision: u64) {
        self.released.store(revision, SeqCst);
    }

    /// Stages a value for the next call of [`write_removing`](Self::write_removing). Any other write discards it.
    pub(crate) fn stage(&self, value: Bytes) -> Result<ValueRef> {
        self.epoch.fetch_or(1, SeqCst);
        let staged = ValueRef { source: self.staged.fetch_add(1, SeqCst) + 1, len: value.len() };
        self.inner.write(WriteBatch { ops: vec![WriteOp::Put(staging::value_key(staged.source), value)] })?;
        Ok(staged)
    }

    /// Empties the staging area. This changes nothing that a read returns.
    pub(crate) fn settle(&self) -> Result<()> {
        if self.staged.load(SeqCst) > 0 {
            staging::settle(&*self.inner)?;
            self.staged.store(0, SeqCst);
        }
        Ok(())
    }

    /// Atomically applies `batch` and then `removals`. The previous batch must have been [settled](Self::settle).
    pub(crate) fn write_removing(&self, batch: WriteBatch, removals: Vec<Removal>) -> Result<()> {
        if removals.is_empty() && !self.has_pending() {
            return self.inner.write(batch);
        }
        let (mut records, mut bytes) = (0, 0);
        for op in &batch.ops {
            if let WriteOp::Put(key, value) = op
                && is_user_key(key)
            {
                records += SWEPT_PER_PUT;
                bytes += SWEPT_PER_PUT * value.len();
            }
        }
        let keys_max = self.direct_keys_max.load(SeqCst);
        // The step that is written with the batch covers the remainder. The others are separate, which bounds their memory.
        let steps = (records / (DIRECT_KEYS_MAX / 4)).max(bytes / STEP_BYTES);
        for _ in (0..steps).take_while(|_| self.pending.load(SeqCst) > 0 && self.is_sweeping()) {
            self.write_and_sweep(WriteBatch::new(), Vec::new(), keys_max / 4)?;
        }
        self.write_and_sweep(batch, removals, records.clamp(keys_max / 32, keys_max / 4))
    }

    /// Carries out a part of the pending removals, and returns whether it can continue. This changes nothing that a read returns.
    pub(crate) fn sweep(&self) -> Result<bool> {
        self.settle()?;
        let parts = if self.inner.is_congested() { 32 } else { 4 };
        self.write_and_sweep(WriteBatch::new(), Vec::new(), (self.direct_keys_max.load(SeqCst) / parts).max(1))?;
        Ok(self.is_sweeping())
    }

    /// Whether work is pending that does not wait for a compaction or for disk space.
    pub(crate) fn is_sweeping(&self) -> bool {
        self.has_pending() && !self.shortage.pauses_sweep()
    }

    /// Whether the store may hold removals or staged values.
    pub(crate) fn has_pending(&self) -> bool {
        self.quiet_epoch().is_none()
    }

    fn write_and_sweep(&self, batch: WriteBatch, added: Vec<Removal>, records: usize) -> Result<()> {
        let stored = Present(&*self.inner);
        let mut view = SweptView::new(&stored)?;
        let before = view.removals.clone();
        let released = self.released.load(SeqCst);
        view.removals.iter_mut().for_each(|removal| removal.keeps_history &= removal.revision > released);
        // The batch describes the store as readers see it, so the records that it touches are removed first.
        let mut all = WriteBatch::new();
        let mut bytes = 0;
        for WriteOp::Put(key, _) | WriteOp::Delete(key) in &batch.ops {
            bytes += view.remove_hidden(key, &mut all)?;
            // Readers cannot tell, so this need not be atomic with the batch.
            if bytes >= STEP_BYTES {
                self.inner.write(std::mem::take(&mut all))?;
                bytes = 0;
            }
        }
        let mut removals = view.removals;
        advance(&mut removals, &stored, records, !self.shortage.is_active(), &mut all)?;
        removals.extend(added);
        for op in &batch.ops {
            if let WriteOp::Put(key, _) = op
                && is_user_key(key)
            {
                let key = user_key(key);
                removals.iter_mut().for_each(|removal| removal.note_put(&key));
            }
        }
        all.ops.extend(batch.ops);
        if removals != before {
            Removal::store(&removals, &mut all);
        }
        self.epoch.fetch_or(1, SeqCst);
        if !all.ops.is_empty() {
            self.inner.write(all)?;
        }
        self.shortage.note_pending(&removals);
        self.pending.store(removals.len(), SeqCst);
        if removals.is_empty() && self.staged.load(SeqCst) == 0 {
            self.epoch.fetch_add(1, SeqCst);
        }
        Ok(())
    }

    /// The epoch, if no removal is pending.
    fn quiet_epoch(&self) -> Option<u64> {
        Some(self.epoch.load(SeqCst)).filter(|epoch| epoch & 1 == 0)
    }

    /// Reads with `direct` unless a removal may be pending.
    fn read<T>(&self, direct: impl FnOnce() -> Result<T>, viewed: impl Fn(&dyn KvView) -> Result<T>) -> Result<T> {
        if let Some(epoch) = self.quiet_epoch() {
            let found = direct()?;
            if self.quiet_epoch() == Some(epoch) {
                return Ok(found);
            }
        }
        let mut found = None;
        self.with_view(&mut |view| viewed(view).map(|read| found = Some(read)))?;
        found.ok_or_else(|| Error::backend("the store has pending deletions, but no longer supports views"))
    }
}

/// Removes the next records of the oldest removals, and drops the removals that are complete.
fn advance(
    removals: &mut Vec<Removal>,
    stored: &dyn KvView,
    mut left: usize,
    may_copy: bool,
    batch: &mut WriteBatch,
) -> Result<()> {
    let start = batch.ops.len();
    let mut bytes = 0;
    let mut complete = 0;
    'step: while let (earlier, [removal, ..]) = removals.split_at_mut(complete)
        && (may_copy || !removal.keeps_history)
    {
        let mut records = removal.candidates(stored, &removal.first, &removal.last, Direction::Forward);
        while let Some((key, record)) = records.next()? {
            if left == 0 || bytes >= STEP_BYTES {
                removal.first = user_key(&key);
                break 'step;
            }
            left -= 1;
            bytes += record.bytes().len();
            let matches = |removal: &Removal| removal.matches(&key[1..], &record);
            if matches(removal) && !earlier.iter().any(matches) {
                removal.remove(key, record, batch);
            }
        }
        complete += 1;
    }
    removals.drain(..complete);
    // Separates the records, their history and the lease index, because stores write adjacent keys faster.
    batch.ops[start..].sort_by_key(|(WriteOp::Put(key, _) | WriteOp::Delete(key))| key[0]);
    Ok(())
}

#[deny(clippy::missing_trait_methods, reason = "a default method would hide the store's own")]
impl KvStore for SweptStore {
    d_engine_core::forward_kv_properties!(inner);

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.read(|| self.inner.get(key), |view| view.get(key))
    }

    fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        self.read(|| self.inner.get_many(keys), |view| keys.iter().map(|key| view.get(key)).collect())
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.read(|| self.inner.scan(range, limit, direction), |view| view.scan(range, limit, direction))
    }

    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.read(
            || self.inner.scan_within(range, limit, bytes, direction),
            |view| view.scan_within(range, limit, bytes, direction),
        )
    }

    fn with_view(&self, f: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<bool> {
        let epoch = self.quiet_epoch();
        self.inner.with_view(&mut |view| match epoch.is_some() && epoch == self.quiet_epoch() {
            true => f(view),
            // A store in memory never stages values.
            false if self.is_in_memory => f(&SweptView::new(view)?),
            false => f(&SweptView::new(&StagedView(view))?),
        })
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        self.settle()?;
        self.write_removing(batch, Vec::new())
    }

    fn delete_range(&self, range: KeyRange<'_>) -> Result<()> {
        self.inner.delete_range(range)
    }

    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
        self.inner.replace_all(sorted)
    }

    fn replace_all_in_place(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
        self.inner.replace_all_in_place(sorted)
    }

    fn replace_all_unflushed(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
        self.inner.replace_all_unflushed(sorted)
    }

    fn reclaim_space(&self, live_bytes: u64, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        self.inner.reclaim_space(live_bytes, is_cancelled)
    }

    fn flush(&self) -> Result<()> {
        self.inner.flush()
    }

    fn scrub(&self, scrubber: &mut dyn d_engine_core::Scrubber) -> Result<()> {
        self.inner.scrub(scrubber)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use d_engine_mem::MemKvStore;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::format::layout::{leased_key, store_key, version_key, version_stem};
    use crate::format::record::Record;
    use crate::format::record_buffer::RecordBuffer;

    /// Keys with the bytes that the history escapes.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        vec(prop::sample::select(vec![0, 1, 0xff]), 1..4)
    }

    fn bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
        let stored = prop_oneof![
            key().prop_map(|key| store_key(&key).to_vec()),
            key().prop_map(|key| [&[2][..], &key].concat()),
            (key(), 0u64..9).prop_map(|(key, revision)| version_key(version_stem(&key), revision).to_vec()),
            (1u64..3, key()).prop_map(|(lease, key)| leased_key(lease, &key).to_vec()),
        ]
        .boxed();
        prop_oneof![stored.clone().prop_map(Bound::Included), stored.prop_map(Bound::Excluded), Just(Bound::Unbounded)]
    }

    proptest! {
        #[test]
        fn reads_return_the_same_before_during_and_after_the_sweep(
            records in btree_map(key(), (1u64..7, 0u64..3), 0..30),
            removals in vec((key(), key(), 0u64..3, any::<bool>()), 1..4),
            reads in vec((bound(), bound(), 0usize..12), 8),
        ) {
            let [mut earlier, mut later] = [WriteBatch::new(), WriteBatch::new()];
            for (key, (revision, lease)) in &records {
                let batch = if *revision < 5 { &mut earlier } else { &mut later };
                let buffer = &mut RecordBuffer::default();
                let (stored, record) = Record::after(None, &store_key(key), *revision, *lease, b"v", buffer);
                batch.put(stored, record.into_bytes());
                batch.put(version_key(version_stem(key), *revision), Bytes::new());
                if *lease != 0 {
                    batch.put(leased_key(*lease, key), Bytes::new());
                }
            }
            let removals = (5..).zip(removals).map(|(revision, (one, other, lease, keeps_history))| {
                let (first, last) = (one.clone().min(other.clone()).into(), one.max(other).into());
                Removal { revision, lease, keeps_history, first, last, ..Removal::default() }
            });
            let store = SweptStore::open(Arc::new(MemKvStore::new())).unwrap();
            store.set_direct_keys_max(16);
            store.write(earlier).unwrap();
            store.write_removing(later, removals.collect()).unwrap();
            let read = |store: &dyn KvStore| {
                let read = |(start, end, limit): &(Bound<Vec<u8>>, Bound<Vec<u8>>, usize)| {
                    let range = KeyRange { start: start.as_ref().map(Vec::as_slice), end: end.as_ref().map(Vec::as_slice) };
                    let found = if let Bound::Included(key) = start { store.get(key).unwrap() } else { None };
                    store.with_view(&mut |view| {
                        let all = view.scan(range, *limit, Direction::Forward)?;
                        let some = view.scan_within(range, *limit, 60, Direction::Forward)?;
                        let bytes: usize = some.iter().map(|(key, value)| key.len() + value.len()).sum();
                        assert!(some == all || all.starts_with(&some) && bytes >= 60);
                        Ok(())
                    }).unwrap();
                    (found, [Direction::Forward, Direction::Backward].map(|to| store.scan(range, *limit, to).unwrap()))
                };
                reads.iter().map(read).collect::<Vec<_>>()
            };
            let before = read(&store);
            while store.sweep().unwrap() {
                prop_assert_eq!(&read(&store), &before);
            }
            prop_assert_eq!(read(&*store.inner), before);
        }
    }
}
