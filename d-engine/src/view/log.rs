//! Read access to the log for other threads while the node runs.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock, Weak};

use d_engine_core::sync::{read_lock, write_lock};
use d_engine_core::{Entry, Error, LogStore};
use d_engine_raft::{Role, Status};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::util::threads::task_error;

const NOT_AWAITED: u64 = u64::MAX;

/// Read access to the log that does not keep the data directory open after a shutdown.
pub(crate) struct SharedLog {
    store: Arc<Store>,
    /// `None` once the node has failed or shut down.
    applied: watch::Sender<Option<AppliedRange>>,
    /// The lowest index that a stream waits for, or [`NOT_AWAITED`].
    awaited: AtomicU64,
    /// Held while damaged entries are being purged.
    pub(crate) purging: tokio::sync::Mutex<()>,
}

/// The applied entries in the log. They are committed and durable, so only a purge can affect them.
///
/// Both indexes come from one status of the consensus core. The state machine's own index would not do: while a snapshot is being
/// installed, it is ahead of a log that may still contain another leader's uncommitted entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct AppliedRange {
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl AppliedRange {
    pub(super) fn of(status: &Status) -> Self {
        Self { first: status.purged.index + 1, last: status.applied }
    }
}

/// Each read holds the lock, so that a shutdown can wait for it.
#[derive(Default)]
struct Store(RwLock<Option<(Weak<dyn LogStore>, Handle)>>);

impl SharedLog {
    pub(super) fn new(status: &Status) -> Self {
        let applied = watch::Sender::new(Some(AppliedRange::of(status)));
        Self {
            store: Arc::default(),
            applied,
            awaited: AtomicU64::new(NOT_AWAITED),
            purging: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn open(&self, log: &Arc<dyn LogStore>, runtime: Handle) {
        *write_lock(&self.store.0) = Some((Arc::downgrade(log), runtime));
    }

    pub(super) fn note_status(&self, status: &Status) {
        let now = (status.role != Role::Failed).then(|| AppliedRange::of(status));
        let reached = |awaited| (awaited <= status.applied).then_some(NOT_AWAITED);
        // Streams that wait for a later entry must wake up too, to say so again.
        let is_reached = self.awaited.fetch_update(Ordering::SeqCst, Ordering::SeqCst, reached).is_ok();
        self.applied.send_if_modified(|shown| shown.is_some() && (std::mem::replace(shown, now) != now || is_reached));
    }

    /// Asks for the status to be published as soon as `index` is applied. If this returns true, the event loop must run a turn.
    pub(crate) fn await_index(&self, index: u64) -> bool {
        index < self.awaited.fetch_min(index, Ordering::SeqCst)
    }

    /// The lowest index that a stream waits for.
    pub(crate) fn awaited(&self) -> Option<u64> {
        Some(self.awaited.load(Ordering::SeqCst)).filter(|index| *index != NOT_AWAITED)
    }

    /// Tracks the applied entries. The value is `None` once the node has failed or shut down.
    pub(crate) fn applied(&self) -> watch::Receiver<Option<AppliedRange>> {
        self.applied.subscribe()
    }

    /// Returns the last index that the store has purged, or `None` if the node has stopped.
    pub(crate) fn purged(&self) -> Option<u64> {
        self.store.with(&self.applied(), |log, _| log.purged().index)
    }

    /// Returns the log's own metrics. Blocks.
    pub(crate) fn metrics(&self) -> Vec<d_engine_core::StoreMetric> {
        self.store.with(&self.applied(), |log, _| log.store_metrics()).unwrap_or_default()
    }

    /// Calls [`LogStore::read_limited`] on the blocking pool. Returns `None` if the node has stopped.
    pub(crate) async fn read(&self, range: RangeInclusive<u64>, max_bytes: usize) -> Option<Result<Vec<Entry>, Error>> {
        let runtime = self.store.with(&self.applied(), |_, runtime| runtime.clone())?;
        let (store, applied) = (Arc::clone(&self.store), self.applied());
        let read = move || store.with(&applied, |log, runtime| runtime.block_on(log.read_limited(range, max_bytes)));
        match runtime.spawn_blocking(read).await {
            Ok(read) => read,
            Err(error) => {
                error.is_panic().then(|| Err(Error::backend(format!("reading the log: {}", task_error(error)))))
            }
        }
    }

    /// Measures the first entries of `range`, and returns the last one's index and their size. Returns `None` if they are purged, or the
    /// node has stopped. Blocks.
    pub(crate) fn measure(&self, range: RangeInclusive<u64>, max_bytes: usize) -> Option<(u64, u64)> {
        /// The number of entries that count as empty after a failed read.
        const SKIPPED_ENTRIES: u64 = 1024;
        let (first, end) = (*range.start(), *range.end());
        match self.store.with(&self.applied(), |log, runtime| runtime.block_on(log.read_limited(range, max_bytes)))? {
            Err(Error::Compacted { .. }) => None,
            Ok(entries) if !entries.is_empty() => {
                Some((first + entries.len() as u64 - 1, entries.iter().map(Entry::encoded_len).sum::<usize>() as u64))
            }
            // Damage is reported by the scrub, or by a reader that needs these entries. Later entries must still count.
            _ => Some((end.min(first + SKIPPED_ENTRIES - 1), 0)),
        }
    }

    /// Ends the streams and refuses new reads.
    pub(crate) fn close(&self) {
        self.applied.send_replace(None);
    }

    /// Whether a read that began before [`close`](SharedLog::close) is still in progress.
    pub(crate) fn is_being_read(&self) -> bool {
        matches!(self.store.0.try_write(), Err(std::sync::TryLockError::WouldBlock))
    }
}

impl Store {
    fn with<T>(
        &self,
        applied: &watch::Receiver<Option<AppliedRange>>,
        call: impl FnOnce(&dyn LogStore, &Handle) -> T,
    ) -> Option<T> {
        let store = read_lock(&self.0);
        // Checked under the lock, so that no read begins after the shutdown has found the lock free.
        let is_open = applied.borrow().is_some();
        let (log, runtime) = store.as_ref().filter(|_| is_open)?;
        let log = log.upgrade()?;
        Some(call(&*log, runtime))
    }
}
