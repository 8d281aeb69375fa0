//! A store wrapper that provides views for a store that has none.
//!
//! Before a write, each open view gets the values that the write replaces. A view reads the live store, and then puts those values back.
//! Writes therefore reach the store at once and in order, so flushes and crashes work as they do without views.

mod replaced;
mod spill;
#[cfg(test)]
mod tests;
mod view;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_core::{Direction, KeyRange, KvStore, KvView, Result, Scrubber, WriteBatch, WriteOp};

use crate::format::layout::StoreRange;
use crate::store::scan::{Pairs, Present, Scan};
use view::UndoView;

/// The default of [`UndoShared::bytes_max`].
const BYTES_MAX: usize = 64 << 20;
/// Replaced values move to a file, if possible, once they occupy this much memory or half of the limit.
const SPILL_BYTES: usize = 16 << 20;
/// A view that keeps writes waiting is cancelled once it has not been read for this long.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// A small batch can replace any number of large values, so they are read in steps.
const KEYS_PER_READ: usize = 16;

pub(crate) struct UndoStore {
    inner: Arc<dyn KvStore>,
    /// Held during a write, so that views open between writes.
    writing: Mutex<()>,
    views: Mutex<Vec<Arc<UndoView>>>,
    shared: Arc<UndoShared>,
}

/// What an [`UndoStore`] shares with its state machine.
pub(crate) struct UndoShared {
    /// Set while a write waits for a view.
    pub(crate) is_full: Arc<AtomicBool>,
    /// Where views may create their files.
    pub(crate) directory: Mutex<Option<PathBuf>>,
    /// Writes wait while the replaced values of a view occupy more memory than this.
    pub(crate) bytes_max: AtomicUsize,
}

impl Default for UndoShared {
    fn default() -> Self {
        Self { is_full: Arc::default(), directory: Mutex::default(), bytes_max: BYTES_MAX.into() }
    }
}

impl UndoStore {
    /// Returns the store itself if it has views.
    pub(crate) fn wrap(inner: Arc<dyn KvStore>, shared: Arc<UndoShared>) -> Result<Arc<dyn KvStore>> {
        Ok(if inner.with_view(&mut |_| Ok(()))? { inner } else { Arc::new(Self::new(inner, shared)) })
    }

    fn new(inner: Arc<dyn KvStore>, shared: Arc<UndoShared>) -> Self {
        Self { inner, writing: Mutex::default(), views: Mutex::default(), shared }
    }

    fn bytes_max(&self) -> usize {
        self.shared.bytes_max.load(Ordering::Relaxed)
    }

    fn spill_bytes(&self) -> usize {
        SPILL_BYTES.min(self.bytes_max() / 2)
    }

    /// Opens a view of `keys`, or of everything.
    fn open(&self, keys: Option<Vec<Bytes>>) -> Open<'_> {
        let view = Arc::new(UndoView::new(Arc::clone(&self.inner), keys));
        let _between_writes = lock(&self.writing);
        lock(&self.views).push(Arc::clone(&view));
        Open { store: self, view }
    }

    /// Spills the views that have grown, and waits for any that still holds too much. They share the values in memory.
    fn wait_for_room(&self) {
        let full = || {
            let views = lock(&self.views).clone();
            if let Some(directory) = &*lock(&self.shared.directory) {
                views.iter().for_each(|view| view.spill_above(self.spill_bytes(), directory));
            }
            views.into_iter().find(|view| view.bytes() > self.bytes_max())
        };
        let mut progress: Option<(u64, Instant)> = None;
        while let Some(view) = full() {
            self.shared.is_full.store(true, Ordering::Relaxed);
            match progress.filter(|(reads, _)| *reads == view.reads()) {
                Some((_, since)) if since.elapsed() >= IDLE_MAX => view.cancel(),
                Some(_) => std::thread::sleep(Duration::from_millis(1)),
                None => progress = Some((view.reads(), Instant::now())),
            }
        }
        self.shared.is_full.store(false, Ordering::Relaxed);
    }

    /// Gives the open views a copy of their contents, or cancels them if that is too large, and then calls `replace`.
    fn without_views(&self, replace: impl FnOnce() -> Result<()>) -> Result<()> {
        let _writing = lock(&self.writing);
        let views = lock(&self.views).clone();
        if !views.is_empty() {
            let (present, everything) = (Present(&*self.inner), StoreRange::new(Bytes::new(), vec![0xff; 2].into()));
            let mut scan = Scan::new(&present, everything, Direction::Forward, usize::MAX);
            let (mut pairs, mut bytes) = (Vec::new(), 0);
            let bytes_max = self.bytes_max();
            while bytes <= bytes_max
                && let Some((key, value)) = scan.next_pair()?
            {
                bytes += replaced::OVERHEAD_BYTES + key.len() + value.len();
                pairs.push((key, Some(value)));
            }
            views.iter().for_each(|view| if bytes <= bytes_max { view.detach(&pairs) } else { view.cancel() });
            lock(&self.views).clear();
        }
        replace()
    }
}

/// Closes a view, also after a panic.
struct Open<'a> {
    store: &'a UndoStore,
    view: Arc<UndoView>,
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        lock(&self.store.views).retain(|other| !Arc::ptr_eq(other, &self.view));
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default method would hide the store's own")]
impl KvStore for UndoStore {
    d_engine_core::forward_kv_properties!(inner, may_wait: true);

    fn with_view(&self, f: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<bool> {
        f(&*self.open(None).view).map(|()| true)
    }

    fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        // A view of a few keys spares concurrent writes most of their extra reads.
        let open = self.open((keys.len() <= 8).then(|| keys.to_vec()));
        keys.iter().zip(self.inner.get_many(keys)?).map(|(key, live)| open.view.undo(key, live)).collect()
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        self.wait_for_room();
        let _writing = lock(&self.writing);
        let mut views = lock(&self.views).clone();
        let keys = batch.ops.iter().map(|(WriteOp::Put(key, _) | WriteOp::Delete(key))| key);
        let lacking = keys.filter(|key| views.iter().any(|view| view.lacks(key)));
        // Copied, because a key may share the memory of its new value.
        let keys: Vec<_> = lacking.map(|key| Bytes::copy_from_slice(key)).collect();
        let mut bytes = 0;
        for keys in keys.chunks(KEYS_PER_READ) {
            // No view can open while this waits, so only a batch that replaces much data does.
            if bytes > self.bytes_max() / 4 {
                self.wait_for_room();
                views = lock(&self.views).clone();
                bytes = 0;
            }
            if views.is_empty() {
                break;
            }
            let values = self.inner.get_many(keys)?;
            bytes += values.iter().flatten().map(Bytes::len).sum::<usize>();
            let replaced: Vec<_> = keys.iter().cloned().zip(values).collect();
            views.iter().for_each(|view| view.keep(&replaced));
        }
        self.inner.write(batch)
    }

    fn delete_range(&self, range: KeyRange<'_>) -> Result<()> {
        self.without_views(|| self.inner.delete_range(range))
    }

    fn replace_all(&self, sorted: &mut Pairs<'_>) -> Result<()> {
        self.without_views(|| self.inner.replace_all(sorted))
    }

    fn replace_all_in_place(&self, sorted: &mut Pairs<'_>) -> Result<()> {
        self.without_views(|| self.inner.replace_all_in_place(sorted))
    }

    fn replace_all_unflushed(&self, sorted: &mut Pairs<'_>) -> Result<()> {
        self.without_views(|| self.inner.replace_all_unflushed(sorted))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.inner.get(key)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.inner.scan(range, limit, direction)
    }

    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.inner.scan_within(range, limit, bytes, direction)
    }

    fn flush(&self) -> Result<()> {
        self.inner.flush()
    }

    fn reclaim_space(&self, live_bytes: u64, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        self.inner.reclaim_space(live_bytes, is_cancelled)
    }

    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        self.inner.scrub(scrubber)
    }
}
