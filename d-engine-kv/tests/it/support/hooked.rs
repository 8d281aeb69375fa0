//! A real store with hooks, through which a test observes it or injects faults. The tests of `d-engine` use this file too.

use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange, KvStore, KvView, Result, Scrubber, StoreLimits, WriteBatch, scrub_pairs};

/// Forwards only the required methods of `KvStore`, like a minimal adaptor. Whatever the inner store is, it therefore counts as
/// durable, and has no views unless its hooks provide them.
#[derive(Clone)]
pub(crate) struct HookedStore<H> {
    inner: Arc<dyn KvStore>,
    pub(crate) hooks: H,
}

impl<H> HookedStore<H> {
    pub(crate) fn new(inner: impl KvStore, hooks: H) -> Self {
        Self { inner: Arc::new(inner), hooks }
    }
}

pub(crate) type SortedPairs<'a> = dyn Iterator<Item = Result<(Bytes, Bytes)>> + 'a;

/// An error from a `before_` hook fails the call before it reaches the store. The other hooks replace the method of the same name.
pub(crate) trait StoreHooks: Send + Sync + 'static {
    fn before_get(&self, _key: &[u8]) -> Result<()> {
        Ok(())
    }

    fn before_scan(&self) -> Result<()> {
        Ok(())
    }

    fn before_write(&self, _batch: &WriteBatch) -> Result<()> {
        Ok(())
    }

    fn before_flush(&self) -> Result<()> {
        Ok(())
    }

    fn replace_all(&self, inner: &dyn KvStore, sorted: &mut SortedPairs<'_>) -> Result<()> {
        inner.replace_all(sorted)
    }

    fn replace_all_in_place(&self, inner: &dyn KvStore, sorted: &mut SortedPairs<'_>) -> Result<()> {
        self.replace_all(inner, sorted)
    }

    fn with_view(&self, _inner: &dyn KvStore, _f: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<bool> {
        Ok(false)
    }

    /// With `None`, the scrub scans all pairs, through `before_scan`.
    fn scrub(&self) -> Option<Result<()>> {
        None
    }

    fn memory_bytes(&self) -> Option<u64> {
        None
    }

    fn store_limits(&self) -> StoreLimits {
        StoreLimits::FULL
    }
}

impl<H: StoreHooks> KvStore for HookedStore<H> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.hooks.before_get(key)?;
        self.inner.get(key)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.hooks.before_scan()?;
        self.inner.scan(range, limit, direction)
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        self.hooks.before_write(&batch)?;
        self.inner.write(batch)
    }

    fn replace_all(&self, sorted: &mut SortedPairs<'_>) -> Result<()> {
        self.hooks.replace_all(&*self.inner, sorted)
    }

    fn replace_all_in_place(&self, sorted: &mut SortedPairs<'_>) -> Result<()> {
        self.hooks.replace_all_in_place(&*self.inner, sorted)
    }

    fn flush(&self) -> Result<()> {
        self.hooks.before_flush()?;
        self.inner.flush()
    }

    fn with_view(&self, f: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<bool> {
        self.hooks.with_view(&*self.inner, f)
    }

    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        self.hooks.scrub().unwrap_or_else(|| scrub_pairs(self, scrubber))
    }

    fn memory_bytes(&self) -> Option<u64> {
        self.hooks.memory_bytes()
    }

    fn store_limits(&self) -> StoreLimits {
        self.hooks.store_limits()
    }
}
