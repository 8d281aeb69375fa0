//! A store wrapper that hides writes whose outcome is unknown.
//!
//! After [`Error::unavailable`](d_engine_core::Error::unavailable), a batch may or may not be in the store, so evaluating its chunk again
//! could apply it twice. Instead, the batch counts as written, and every later call repeats it first. That is safe, because a write need
//! not be durable before a flush.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_core::{Direction, KeyRange, KvStore, KvView, Result, Scrubber, WriteBatch};

use crate::store::scan::Pairs;

/// Only one thread at a time may write.
pub(crate) struct RetryStore {
    inner: Arc<dyn KvStore>,
    unconfirmed: Mutex<WriteBatch>,
    has_unconfirmed: AtomicBool,
}

impl RetryStore {
    /// Returns the store itself if it never waits, and so has no server.
    pub(crate) fn wrap(inner: Arc<dyn KvStore>) -> Arc<dyn KvStore> {
        if inner.never_waits() {
            return inner;
        }
        Arc::new(Self { inner, unconfirmed: Mutex::default(), has_unconfirmed: AtomicBool::new(false) })
    }

    /// Returns the store once it has every write.
    fn settled(&self) -> Result<&dyn KvStore> {
        if self.has_unconfirmed.load(Ordering::Acquire) {
            let mut batch = lock(&self.unconfirmed);
            if self.has_unconfirmed.load(Ordering::Acquire) {
                self.inner.write(batch.clone())?;
                *batch = WriteBatch::new();
                self.has_unconfirmed.store(false, Ordering::Release);
            }
        }
        Ok(&*self.inner)
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default method would hide the store's own")]
impl KvStore for RetryStore {
    d_engine_core::forward_kv_properties!(inner);

    fn write(&self, batch: WriteBatch) -> Result<()> {
        match self.settled()?.write(batch.clone()) {
            Err(error) if error.is_unavailable() => {
                *lock(&self.unconfirmed) = batch;
                self.has_unconfirmed.store(true, Ordering::Release);
                Ok(())
            }
            written => written,
        }
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.settled()?.get(key)
    }

    fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        self.settled()?.get_many(keys)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.settled()?.scan(range, limit, direction)
    }

    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.settled()?.scan_within(range, limit, bytes, direction)
    }

    fn with_view(&self, f: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<bool> {
        self.settled()?.with_view(f)
    }

    fn delete_range(&self, range: KeyRange<'_>) -> Result<()> {
        self.settled()?.delete_range(range)
    }

    fn replace_all(&self, sorted: &mut Pairs<'_>) -> Result<()> {
        self.settled()?.replace_all(sorted)
    }

    fn replace_all_in_place(&self, sorted: &mut Pairs<'_>) -> Result<()> {
        self.settled()?.replace_all_in_place(sorted)
    }

    fn replace_all_unflushed(&self, sorted: &mut Pairs<'_>) -> Result<()> {
        self.settled()?.replace_all_unflushed(sorted)
    }

    fn flush(&self) -> Result<()> {
        self.settled()?.flush()
    }

    fn reclaim_space(&self, live_bytes: u64, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        self.settled()?.reclaim_space(live_bytes, is_cancelled)
    }

    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        self.settled()?.scrub(scrubber)
    }
}
