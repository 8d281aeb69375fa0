//! The Raft log and the hard state: what a storage adaptor implements.

use std::ops::RangeInclusive;
use std::sync::Arc;

use async_trait::async_trait;

use crate::{Entry, EntryKind, Error, HardState, LogId, Membership, Scrubber, StoreLimits, StoreMetric};

/// A backend for the Raft log and the hard state.
///
/// Implement [`log_store`](Self::log_store) and [`meta_store`](Self::meta_store). If your database is an ordered map, use
/// [`KvStorageEngine`](crate::KvStorageEngine) instead.
///
/// ```
/// # use {d_engine_core::*, std::sync::Arc};
/// struct Engine<L, M>(Arc<L>, Arc<M>);
///
/// impl<L: LogStore, M: MetaStore> StorageEngine for Engine<L, M> {
///     type LogStore = L;
///     type MetaStore = M;
///
///     fn log_store(&self) -> Arc<L> {
///         Arc::clone(&self.0)
///     }
///     fn meta_store(&self) -> Arc<M> {
///         Arc::clone(&self.1)
///     }
/// }
/// ```
pub trait StorageEngine: Send + Sync + 'static {
    /// The type that stores the log.
    type LogStore: LogStore;
    /// The type that stores the hard state.
    type MetaStore: MetaStore;

    /// Returns the log store.
    fn log_store(&self) -> Arc<Self::LogStore>;

    /// Returns the hard state store.
    fn meta_store(&self) -> Arc<Self::MetaStore>;

    /// Returns true if all data is lost when the process restarts. The node then gets a new incarnation at each start.
    fn is_volatile(&self) -> bool {
        false
    }

    /// Returns whether flushed data survives power loss. If it does not, the node cannot be a voter in a multi-node cluster
    /// unless the configuration sets `allow_unsafe_voters = true`.
    fn survives_power_loss(&self) -> bool {
        !self.is_volatile()
    }

    /// Return true to promise that writes to the log and the hard state never wait for a device, wait for other threads only
    /// while those copy the data they read, and complete on the first poll.
    ///
    /// Instead of waking the disk thread, the engine then writes on the thread that runs its event loop (a caller's or a
    /// socket's). It also does not wait for free space: an [`Error::NoSpace`] stops the node from participating. Law:
    /// `who_never_waits_is_ready_at_once`.
    fn never_waits(&self) -> bool {
        false
    }
}

/// The Raft log of one node.
///
/// Implement these methods, or let [`KvStorageEngine`](crate::KvStorageEngine) do so on top of a [`KvStore`](crate::KvStore):
///
/// * to write: [`persist_entries`](Self::persist_entries), [`flush`](Self::flush);
/// * to read: [`entry`](Self::entry), [`get_entries`](Self::get_entries), [`last_index`](Self::last_index), [`purged`](Self::purged);
/// * to remove: [`truncate`](Self::truncate), [`purge`](Self::purge), [`reset`](Self::reset).
///
/// # Example
///
/// A new log must behave like this. `examples/custom-storage-engine` has a complete implementation on SQLite.
///
/// ```
/// # use d_engine_core::*;
/// async fn exercise(log: &impl LogStore) -> Result<()> {
///     let entries = (1..=3).map(|index| Entry::new(index, 1, EntryKind::Command, "x"));
///     log.persist_entries(entries.collect()).await?;
///     log.truncate(3).await?; // a new leader replaces entry 3
///     log.flush().await?;
///     log.purge(LogId::new(1, 1)).await?; // a snapshot covers entry 1
///
///     assert!(matches!(log.entry(1).await, Err(Error::Compacted { .. })));
///     assert!(log.entry(2).await?.is_some());
///     assert!(log.entry(3).await?.is_none());
///     Ok(())
/// }
/// ```
///
/// # Contract
///
/// After a crash, the store reflects a prefix of its write calls (persist, truncate, replace, purge and reset),
/// each applied in full. That prefix includes every call that returned before the last successful [`flush`](LogStore::flush)
/// began. Everything visible after opening must be durable, so opening must fsync whatever it recovers.
///
/// A failed write or fsync poisons the store: every later write fails until the store is reopened, and a failed fsync is never
/// retried. The exceptions are [`Error::NoSpace`] and [`Error::Shortage`] before any of a batch is written. They leave the store
/// unchanged, and the engine waits and retries the call. See [which error to return](crate::Backend#which-error-to-return).
///
/// The engine issues writes and flushes sequentially, usually from one thread. Reads run concurrently with them and must never
/// see a partial batch. All methods may block.
#[async_trait]
pub trait LogStore: Send + Sync + 'static {
    /// Appends entries, starting at index [`last_index`](LogStore::last_index)` + 1`. They are readable on return. They are
    /// durable only after [`flush`](LogStore::flush), unless [`is_write_durable`](LogStore::is_write_durable) returns true.
    ///
    /// # Errors
    /// Returns `NotContiguous`, and changes nothing, for a gap or an overlap. Law: `persist_is_contiguous`.
    async fn persist_entries(&self, entries: Vec<Entry>) -> Result<(), Error>;

    /// Returns the entry at `index`, or `None` if the index is past the end of the log.
    ///
    /// # Errors
    /// Returns `Compacted` for a purged index and `Corrupt` for a corrupt entry. Neither may be reported as a gap in the log.
    /// Law: `entry_answers_for_every_index`.
    async fn entry(&self, index: u64) -> Result<Option<Entry>, Error>;

    /// Returns the entries in the range, in order. The list is shorter if the range extends past the end of the log.
    ///
    /// # Errors
    /// Returns `Compacted` if the range starts at a purged index, and `Corrupt` for a corrupt entry. Law:
    /// `get_entries_is_a_slice`.
    async fn get_entries(&self, range: RangeInclusive<u64>) -> Result<Vec<Entry>, Error>;

    /// Removes the entries up to and including `up_to`. The purge is durable on return.
    ///
    /// Later entries are kept only if the log contains an entry at `up_to.index` with term `up_to.term`. Otherwise the whole log
    /// is discarded in one crash-atomic step, and restarts after `up_to`. A purge at or below the current boundary does nothing.
    /// Damage to the entries before `up_to` should not prevent the purge. Laws: `purge_*`.
    async fn purge(&self, up_to: LogId) -> Result<(), Error>;

    /// Removes the entry at `from_index` and all later ones. Does nothing if the index is past the end of the log. The change is
    /// durable after [`flush`](LogStore::flush). Laws: `truncate_*`.
    ///
    /// # Errors
    /// Returns `Compacted` if `from_index` is at or below the purge boundary.
    async fn truncate(&self, from_index: u64) -> Result<(), Error>;

    /// Makes every completed write durable, so that it survives power loss.
    async fn flush(&self) -> Result<(), Error>;

    /// Empties the log and clears the purge boundary. The reset is durable on return.
    async fn reset(&self) -> Result<(), Error>;

    /// Returns the index of the last entry, the index of the purge boundary if the log is empty, or 0 for a new log. Must be
    /// served from memory.
    fn last_index(&self) -> u64;

    /// Returns the id of the last purged entry, or the default id if nothing has been purged. The value survives a restart. Must
    /// be served from memory.
    fn purged(&self) -> LogId;

    /// Returns true if persist, replace and truncate are durable on return. The engine then skips the flush.
    fn is_write_durable(&self) -> bool {
        false
    }

    /// Returns the disk space that the stored entries in the range occupy, including headers and padding. It must be quick, and is
    /// 0 if the range has no stored entries. The node compares it with `snapshot.bytes`. With `None`, it counts the encoded entries.
    fn disk_bytes(&self, _range: RangeInclusive<u64>) -> Option<u64> {
        None
    }

    /// Returns the store's own metrics. The node calls this every few seconds, on a thread that may block.
    fn store_metrics(&self) -> Vec<StoreMetric> {
        Vec::new()
    }

    /// Returns the longest entry that the log can hold. The result must not change while the store is open.
    fn store_limits(&self) -> StoreLimits {
        StoreLimits::FULL
    }

    /// Replaces the entries at and after `from` with `entries`, whose first index is `from`. The default implementation truncates
    /// and then appends. A crash between the two calls leaves the truncated log, which is safe because none of the new entries
    /// has been acknowledged.
    async fn replace_from(&self, from: u64, entries: Vec<Entry>) -> Result<(), Error> {
        self.truncate(from).await?;
        self.persist_entries(entries).await
    }

    /// Like [`get_entries`](LogStore::get_entries), but stops once the encoded entries reach `max_bytes`. The first entry is
    /// returned regardless of its size. The default implementation reads batches of up to 64 entries.
    async fn read_limited(&self, range: RangeInclusive<u64>, max_bytes: usize) -> Result<Vec<Entry>, Error> {
        // An adaptor may implement `get_entries` by calling this method without a limit, so that case must not call it back.
        let window_max = if max_bytes == usize::MAX { 1 } else { 64 };
        let (mut next, last) = range.into_inner();
        let (mut out, mut bytes, mut window) = (Vec::new(), 0, 1);
        while next <= last {
            let end = last.min(next.saturating_add(window - 1));
            let (single, batch) = if end == next {
                (self.entry(next).await?, Vec::new())
            } else {
                (None, self.get_entries(next..=end).await?)
            };
            let mut largest = 1;
            for entry in single.into_iter().chain(batch) {
                largest = largest.max(entry.encoded_len());
                bytes += entry.encoded_len();
                if !out.is_empty() && bytes > max_bytes {
                    return Ok(out);
                }
                out.push(entry);
                next += 1;
            }
            if next <= end || bytes >= max_bytes {
                break;
            }
            window = (((max_bytes - bytes) / largest) as u64).clamp(1, window_max.min(2 * window));
        }
        Ok(out)
    }

    /// Returns the log metadata that the engine needs at startup, without command payloads. The default implementation reads
    /// every entry.
    async fn summary(&self) -> Result<LogSummary, Error> {
        const CHUNK: u64 = 1024;
        let mut summary = LogSummary::new(self.purged());
        let last = self.last_index();
        let mut next = self.purged().index + 1;
        while next <= last {
            let entries = self.get_entries(next..=last.min(next + CHUNK - 1)).await?;
            if entries.is_empty() {
                return Err(Error::Corrupt {
                    place: "log: an entry is missing between the first index and the last index".into(),
                    indexes: Some(next..=last),
                });
            }
            for entry in &entries {
                summary.push(entry)?;
            }
            next += entries.len() as u64;
        }
        Ok(summary)
    }

    /// Reads the stored log to find damage; see [`Scrubber`]. The default reads every entry with
    /// [`read_limited`](LogStore::read_limited). Override it if that method uses a cache.
    ///
    /// # Errors
    /// Returns `Corrupt` with the indexes that a purge must remove to get rid of the damage, if they are known.
    async fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<(), Error> {
        crate::scrub::read_entries(self, scrubber).await
    }

    /// Returns true if opening has discarded a tail that may have been flushed, because it looked damaged rather than torn. The
    /// node then stays out of elections until other nodes have made up for the loss. Must be served from memory.
    ///
    /// Record the doubt durably before you discard anything, and keep it until [`clear_doubt`](LogStore::clear_doubt). A store
    /// that reports all such damage as `Corrupt` needs neither method. A wrapper around another store must forward both.
    fn is_in_doubt(&self) -> bool {
        false
    }

    /// Removes the record of [`is_in_doubt`](LogStore::is_in_doubt).
    async fn clear_doubt(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// A summary of a log: the term at each index, and the membership entries.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct LogSummary {
    /// The purge boundary.
    pub purged: LogId,
    /// The id of the last entry, or the purge boundary if the log is empty.
    pub last: LogId,
    /// The id of the first entry in each run of entries with the same term, in order.
    pub runs: Vec<LogId>,
    /// Indexes of the membership entries with their content, in order.
    pub memberships: Vec<(u64, Membership)>,
}

impl LogSummary {
    /// Creates the summary of an empty log that starts after `purged`.
    pub fn new(purged: LogId) -> Self {
        Self { purged, last: purged, runs: Vec::new(), memberships: Vec::new() }
    }

    /// Adds the next entry.
    ///
    /// # Errors
    /// Returns `NotContiguous` for an unexpected index, and `Corrupt` if the term decreases or a membership entry cannot be
    /// decoded.
    pub fn push(&mut self, entry: &Entry) -> Result<(), Error> {
        if entry.index != self.last.index + 1 {
            return Err(Error::NotContiguous { expected: self.last.index + 1, found: entry.index });
        }
        if entry.term < self.last.term {
            return Err(Error::Corrupt {
                place: format!(
                    "log: entry {} has a lower term than the previous entry \
                    (term {})",
                    entry.id(),
                    self.last.term
                ),
                indexes: Some(entry.index..=entry.index),
            });
        }
        if self.runs.last().is_none_or(|run| run.term != entry.term) {
            self.runs.push(entry.id());
        }
        if entry.kind == EntryKind::Membership {
            self.memberships.push((entry.index, Membership::decode(&entry.data)?));
        }
        self.last = entry.id();
        Ok(())
    }
}

/// The hard state of one node: term, vote and identity.
///
/// Implement [`save_hard_state`](Self::save_hard_state) and [`load_hard_state`](Self::load_hard_state).
///
/// ```
/// # use d_engine_core::*;
/// struct Meta<S>(S);
///
/// impl<S: KvStore> MetaStore for Meta<S> {
///     fn save_hard_state(&self, state: &HardState) -> Result<()> {
///         let mut batch = WriteBatch::new();
///         batch.put("hard-state", state.encode());
///         self.0.write(batch)?;
///         self.0.flush()
///     }
///     fn load_hard_state(&self) -> Result<Option<HardState>> {
///         self.0.get(b"hard-state")?.map(|bytes| HardState::decode(&bytes)).transpose()
///     }
/// }
/// ```
pub trait MetaStore: Send + Sync + 'static {
    /// Saves the state atomically. It is durable on return. Law: `hard_state_is_durable_on_return`.
    fn save_hard_state(&self, state: &HardState) -> Result<(), Error>;

    /// Returns the most recently saved state, or `None` only if no state has ever been saved.
    ///
    /// # Errors
    /// A saved state that cannot be read must be reported as an error, never as `None`. Law: `unreadable_hard_state_is_an_error`.
    fn load_hard_state(&self) -> Result<Option<HardState>, Error>;

    /// Makes all saved state durable. There is nothing to do if saving is already durable.
    fn flush(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Reads the stored state to find damage; see [`Scrubber`]. The default loads the state.
    fn scrub(&self, _scrubber: &mut dyn Scrubber) -> Result<(), Error> {
        self.load_hard_state().map(drop)
    }
}
