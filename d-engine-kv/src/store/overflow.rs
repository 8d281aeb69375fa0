//! A store wrapper that splits the pairs which exceed the store's declared limits.
//!
//! The leader rejects a write that is too large for some member. However, it cannot foresee what applying a command will store, or
//! which members will join later. A replica cannot reject a committed command either, so it keeps such pairs in an overflow
//! [`area`]. Reads return them like any other pair, so snapshots and digests do not depend on a replica's limits.

mod area;
#[cfg(test)]
mod tests;
mod view;

use std::iter;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, RwLock, RwLockWriteGuard};

use bytes::Bytes;
use d_engine_core::sync::{read_lock, write_lock};
use d_engine_core::{Direction, KeyRange, KvStore, KvView, Result, Scrubber, StoreLimits, WriteBatch, WriteOp};

use crate::store::scan::{Pairs, Present};
use area::Edits;
pub(crate) use view::MergedView;

/// Holds each pair either under its own key or in the area, never in both. Only one thread at a time may write.
pub(crate) struct OverflowStore {
    inner: Arc<dyn KvStore>,
    limits: StoreLimits,
    /// Odd while the area may hold pairs. A read that sees the same even number before and after it has missed none.
    epoch: AtomicU64,
    /// If the store has no views, this keeps the writer out while the area is being read.
    writing: RwLock<()>,
}

impl OverflowStore {
    /// Returns the store itself if it declares no limits, and has no pairs left from a time when it did.
    pub(crate) fn wrap(inner: Arc<dyn KvStore>) -> Result<Arc<dyn KvStore>> {
        let (limits, is_used) = (inner.store_limits(), area::is_used(&Present(&*inner))?);
        if limits == StoreLimits::FULL && !is_used {
            return Ok(inner);
        }
        Ok(Arc::new(Self { inner, limits, epoch: AtomicU64::new(is_used.into()), writing: RwLock::default() }))
    }

    fn fits(&self, key: &[u8], value: &[u8]) -> bool {
        key.len() <= self.limits.key_bytes() && value.len() <= self.limits.value_bytes()
    }

    /// Reads with `direct` unless the area may hold pairs.
    fn read<T>(&self, direct: impl FnOnce() -> Result<T>, merged: impl Fn(&dyn KvView) -> Result<T>) -> Result<T> {
        if let Some(epoch) = self.quiet_epoch() {
            let found = direct()?;
            if self.quiet_epoch() == Some(epoch) {
                return Ok(found);
            }
        }
        let mut found = None;
        self.with_view(&mut |view| merged(view).map(|read| found = Some(read)))?;
        if let Some(found) = found {
            return Ok(found);
        }
        let _no_writer = read_lock(&self.writing);
        merged(&MergedView(&Present(&*self.inner)))
    }

    /// The area sorts last, so its pairs stay in memory until all others have been passed on.
    fn replace(&self, sorted: &mut Pairs<'_>, replace: impl FnOnce(&mut Pairs<'_>) -> Result<()>) -> Result<()> {
        let writing = write_lock(&self.writing);
        let (mut sorted, mut edits) = (sorted.fuse(), Edits::default());
        let mut next = || {
            while let Some((key, value)) = sorted.next().transpose()? {
                if self.fits(&key, &value) {
                    return Ok(Some((key, value)));
                }
                self.epoch.fetch_or(1, SeqCst);
                edits.insert(&key, &value)?;
            }
            Ok(match edits.pop() {
                Some(WriteOp::Put(key, value)) => Some((key, value)),
                Some(WriteOp::Delete(_)) => unreachable!("nothing has been removed"),
                None => None,
            })
        };
        replace(&mut iter::from_fn(|| next().transpose()))?;
        self.finish(writing);
        Ok(())
    }

    /// Returns to direct reads if a write has emptied the area. After an error, the next write checks again.
    fn finish(&self, _writing: RwLockWriteGuard<'_, ()>) {
        if self.quiet_epoch().is_none() && matches!(area::is_used(&Present(&*self.inner)), Ok(false)) {
            self.epoch.fetch_add(1, SeqCst);
        }
    }

    /// The epoch, if the area is empty.
    fn quiet_epoch(&self) -> Option<u64> {
        Some(self.epoch.load(SeqCst)).filter(|epoch| epoch & 1 == 0)
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default method would hide the store's own")]
impl KvStore for OverflowStore {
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
            false => f(&MergedView(view)),
        })
    }

    fn write(&self, mut batch: WriteBatch) -> Result<()> {
        let overflows = |op: &WriteOp| matches!(op, WriteOp::Put(key, value) if !self.fits(key, value));
        if self.quiet_epoch().is_some() && !batch.ops.iter().any(overflows) {
            return self.inner.write(batch);
        }
        let stored = Present(&*self.inner);
        let mut edits = Edits::of(&stored);
        for op in &mut batch.ops {
            let (WriteOp::Put(key, _) | WriteOp::Delete(key)) = op;
            edits.remove(key)?;
            if let WriteOp::Put(key, value) = op
                && !self.fits(key, value)
            {
                edits.insert(key, value)?;
                *op = WriteOp::Delete(key.clone());
            }
        }
        batch.ops.extend(iter::from_fn(|| edits.pop()));
        let writing = write_lock(&self.writing);
        self.epoch.fetch_or(1, SeqCst);
        self.inner.write(batch)?;
        self.finish(writing);
        Ok(())
    }

    fn delete_range(&self, range: KeyRange<'_>) -> Result<()> {
        self.inner.delete_range(area::exclude_from(range))?;
        while let Some((key, _)) = self.scan(range, 1, Direction::Forward)?.pop() {
            self.write(WriteBatch { ops: vec![WriteOp::Delete(key)] })?;
        }
        Ok(())
    }

    fn replace_all(&self, sorted: &mut Pairs<'_>) -> Result<()> {
        self.replace(sorted, |pairs| self.inner.replace_all(pairs))
    }

    fn replace_all_in_place(&self, sorted: &mut Pairs<'_>) -> Result<()> {
        self.replace(sorted, |pairs| self.inner.replace_all_in_place(pairs))
    }

    fn replace_all_unflushed(&self, sorted: &mut Pairs<'_>) -> Result<()> {
        self.replace(sorted, |pairs| self.inner.replace_all_unflushed(pairs))
    }

    fn reclaim_space(&self, live_bytes: u64, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        self.inner.reclaim_space(live_bytes, is_cancelled)
    }

    fn flush(&self) -> Result<()> {
        self.inner.flush()
    }

    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        self.inner.scrub(scrubber)
    }
}
