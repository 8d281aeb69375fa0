//! The ordered map that a storage backend offers to the built-in state machine.

use std::ops::Bound;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::{Error, KeyRange, Result, Scrubber, StoreLimits, StoreMetric};

/// The maximum length, in bytes, of the values that [`KvStore::copies_short_values`] applies to.
pub const SHORT_VALUE_MAX: usize = 512;

/// The order of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Ascending byte order.
    Forward,
    /// Descending byte order.
    Backward,
}

impl Direction {
    /// Returns the part of `range` that a scan visits after `key`, which must be in that range.
    pub fn range_after<'a>(self, range: KeyRange<'a>, key: &'a [u8]) -> KeyRange<'a> {
        match self {
            Self::Forward => KeyRange { start: Bound::Excluded(key), ..range },
            Self::Backward => KeyRange { end: Bound::Excluded(key), ..range },
        }
    }
}

/// One operation in a [`WriteBatch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOp {
    /// Sets a key. The value may be empty.
    Put(Bytes, Bytes),
    /// Deletes a key. Deleting a missing key is not an error.
    Delete(Bytes),
}

/// A list of writes that are applied atomically and in order. If a key is written twice, the later write wins.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteBatch {
    /// The operations, in order.
    pub ops: Vec<WriteOp>,
}

impl WriteBatch {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets `key` to `value`.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.ops.push(WriteOp::Put(key.into(), value.into()));
    }

    /// Removes `key`.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.ops.push(WriteOp::Delete(key.into()));
    }
}

/// An ordered map with atomic batches. `KvStateMachine::new(store)` in `d-engine-kv` turns it into a complete state machine.
///
/// Implement [`get`](Self::get), [`scan`](Self::scan), [`write`](Self::write), [`replace_all`](Self::replace_all) and [`flush`](Self::flush).
///
/// # Example
///
/// ```
/// use std::{collections::BTreeMap, sync::Mutex};
/// use d_engine_core::*;
///
/// struct Map(Mutex<BTreeMap<Bytes, Bytes>>);
///
/// impl KvStore for Map {
///     fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
///         Ok(self.0.lock().unwrap().get(key).cloned())
///     }
///     fn scan(&self, range: KeyRange<'_>, limit: usize, order: Direction) -> Result<Vec<(Bytes, Bytes)>> {
///         if range.is_empty() {
///             return Ok(Vec::new());
///         }
///         let map = self.0.lock().unwrap();
///         let pairs = map.range::<[u8], _>((range.start, range.end));
///         let pairs = pairs.map(|(key, value)| (key.clone(), value.clone()));
///         Ok(match order {
///             Direction::Forward => pairs.take(limit).collect(),
///             Direction::Backward => pairs.rev().take(limit).collect(),
///         })
///     }
///     fn write(&self, batch: WriteBatch) -> Result<()> {
///         let mut map = self.0.lock().unwrap();
///         for op in batch.ops {
///             match op {
///                 WriteOp::Put(key, value) => map.insert(key, value),
///                 WriteOp::Delete(key) => map.remove(&key),
///             };
///         }
///         Ok(())
///     }
///     fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
///         *self.0.lock().unwrap() = sorted.collect::<Result<_>>()?;
///         Ok(())
///     }
///     fn flush(&self) -> Result<()> {
///         Ok(())
///     }
///     fn is_volatile(&self) -> bool {
///         true // a durable store omits this method
///     }
/// }
/// ```
///
/// # Optional methods
///
/// | Where the data is | Methods to consider |
/// |---|---|
/// | Anywhere | [`with_view`](Self::with_view), [`store_limits`](Self::store_limits), [`store_metrics`](Self::store_metrics) |
/// | On disk | [`scan_within`](Self::scan_within), [`scrub`](Self::scrub), [`reclaim_space`](Self::reclaim_space), [`reclaim_limit`](Self::reclaim_limit), [`is_bloated`](Self::is_bloated), [`is_congested`](Self::is_congested), [`checkpoints`](Self::checkpoints) |
/// | On a server | [`get_many`](Self::get_many), [`delete_range`](Self::delete_range), [`scan_within`](Self::scan_within) |
/// | In memory | [`memory_bytes`](Self::memory_bytes), [`never_waits`](Self::never_waits), [`is_volatile`](Self::is_volatile), [`copies_short_values`](Self::copies_short_values), [`replace_all_in_place`](Self::replace_all_in_place), [`replace_all_unflushed`](Self::replace_all_unflushed) |
///
/// # Contract
///
/// * After a crash, the store reflects a prefix of its write calls, each applied in full. That prefix includes every call that
///   returned before the last successful [`flush`](KvStore::flush) began.
/// * Keys are always in byte order. A stored key is never empty, but values and the bounds of a range may be.
/// * [`StoreLimits`] gives the maximum sizes.
/// * Reads may run on any thread during a write, and never see a partial batch.
/// * All methods may block.
/// * The [kind of an error](crate::Backend#which-error-to-return) decides what the node does.
pub trait KvStore: Send + Sync + 'static {
    /// Returns the value of `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// Returns at most `limit` pairs in the range, ordered by `direction` and read at a single point in time.
    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>, Error>;

    /// Like [`scan`](Self::scan), but may stop once the keys and values that it returns have reached `bytes`.
    ///
    /// Implement this if the data can exceed memory: scrubs and the log read many pairs at once, and cannot foresee their size.
    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        _bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.scan(range, limit, direction)
    }

    /// Applies the batch atomically. The writes are readable on return, and durable after [`flush`](KvStore::flush).
    ///
    /// A part of a batch must never be readable. If an error leaves one, reads must fail until the store is reopened.
    fn write(&self, batch: WriteBatch) -> Result<(), Error>;

    /// Deletes every key in the range. The deletions are durable after [`flush`](KvStore::flush), and need not be atomic. No other
    /// write may run concurrently.
    ///
    /// [`KvStorageEngine`](crate::KvStorageEngine) purges its log with this method. The default implementation reads every pair and
    /// deletes them in small batches.
    fn delete_range(&self, range: KeyRange<'_>) -> Result<(), Error> {
        const PAGE: usize = 64;
        // Each scan continues after the previous one, because a store may have to skip the keys that it has deleted.
        let mut last: Option<Bytes> = None;
        loop {
            let rest = KeyRange { start: last.as_deref().map_or(range.start, Bound::Excluded), end: range.end };
            let found = if rest.is_empty() { Vec::new() } else { self.scan(rest, PAGE, Direction::Forward)? };
            let Some((key, _)) = found.last() else { return Ok(()) };
            last = Some(key.clone());
            self.write(WriteBatch { ops: found.into_iter().map(|(key, _)| WriteOp::Delete(key)).collect() })?;
        }
    }

    /// Replaces all contents with the given pairs, which are in ascending key order. The replacement is atomic, and durable on
    /// return. Open views keep the old contents. If the iterator yields an error, the store is unchanged and that error is
    /// returned.
    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes), Error>>) -> Result<(), Error>;

    /// Like [`replace_all`](KvStore::replace_all), but a store that keeps its data in memory may free the old contents before it
    /// loads the new ones, so that it never holds both. The default calls `replace_all`.
    ///
    /// Reads and writes may wait until this returns, even if the store [never waits](KvStore::never_waits) otherwise. After an
    /// error the store is unchanged, unless the error is [`Error::Poisoned`]: then it may refuse every call until it is reopened
    /// with the old or the new contents. The caller should therefore verify the source of the pairs first.
    fn replace_all_in_place(
        &self,
        sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes), Error>>,
    ) -> Result<(), Error> {
        self.replace_all(sorted)
    }

    /// Like [`replace_all_in_place`](KvStore::replace_all_in_place), but the new contents need not be durable before the next
    /// [`flush`](KvStore::flush). A store that keeps its data in memory can then be loaded while its disk is full.
    ///
    /// An empty store may get pairs that have not been verified, and must stay usable if the iterator fails. The default calls
    /// `replace_all` for an empty store, and `replace_all_in_place` otherwise.
    fn replace_all_unflushed(
        &self,
        sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes), Error>>,
    ) -> Result<(), Error> {
        let is_empty = self.scan(KeyRange::ALL, 1, Direction::Forward)?.is_empty();
        if is_empty { self.replace_all(sorted) } else { self.replace_all_in_place(sorted) }
    }

    /// Makes every completed write durable. This may cost O(state), because a state machine is flushed only at shutdown and by
    /// policy.
    ///
    /// It can run on another thread during a write or another flush. A write that overlaps it must be covered by the next flush.
    fn flush(&self) -> Result<(), Error>;

    /// Return true to promise that reads and writes never wait for a device, and wait for other threads only while those copy the
    /// data they read. [`flush`](KvStore::flush) and [`replace_all`](KvStore::replace_all) may still block.
    fn never_waits(&self) -> bool {
        false
    }

    /// Return true while more work would delay writes, for example because a write buffer is being flushed. The node then does its
    /// background work in the smallest steps. This method must not block.
    fn is_congested(&self) -> bool {
        false
    }

    /// Return true to promise that, for values of at most [`SHORT_VALUE_MAX`] bytes, [`write`](KvStore::write) copies the key and
    /// the value and retains neither `Bytes`. The caller may then pack many pairs into one allocation.
    fn copies_short_values(&self) -> bool {
        false
    }

    /// Runs `f` on the caller's thread, with a consistent view of the store between two writes. Returns `Ok(false)` without
    /// calling `f` if the store does not support views. The state machine then provides them, at the cost of extra reads.
    fn with_view(&self, _f: &mut dyn FnMut(&dyn KvView) -> Result<(), Error>) -> Result<bool, Error> {
        Ok(false)
    }

    /// Returns the values of several keys. If the store supports views, they are read at a single point in time.
    fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        let mut out = Vec::with_capacity(keys.len());
        let viewed = self.with_view(&mut |view| {
            for key in keys {
                out.push(view.get(key)?);
            }
            Ok(())
        })?;
        if !viewed {
            for key in keys {
                out.push(self.get(key)?);
            }
        }
        Ok(out)
    }

    /// Returns an estimate of the heap memory that the current contents occupy, including overhead, or `None` if the data is kept
    /// on disk. Must take constant time and must not block.
    fn memory_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns the disk space of deleted and overwritten pairs to the file system. The default does nothing.
    ///
    /// The node calls this on one background thread, concurrently with all other methods: after a start, after large deletions, when
    /// the disk runs low, after any deletion while it is short of space, and if the store [is bloated](Self::is_bloated).
    ///
    /// `live_bytes` estimates the current keys and values, plus 64 bytes per pair. Do no expensive work unless the store occupies
    /// much more than that, and return `Ok` early once `is_cancelled` returns true.
    ///
    /// The contents must not change, even after a crash, and writes may wait only briefly. Law: `reclaiming_space_changes_nothing`.
    ///
    /// # Errors
    /// Without room to finish, return [`Error::NoSpace`] before starting. The node retries after any error.
    fn reclaim_space(&self, _live_bytes: u64, _is_cancelled: &dyn Fn() -> bool) -> Result<(), Error> {
        Ok(())
    }

    /// Returns the largest `live_bytes` with which [`reclaim_space`](Self::reclaim_space) frees anything, if `free_bytes` are free on
    /// the store's volume. The default, `None`, means that any deletion frees its space.
    ///
    /// During a shortage, the node tells the operator how much to delete. It calls this about once a second, on a thread that may block.
    fn reclaim_limit(&self, _free_bytes: u64) -> Option<u64> {
        None
    }

    /// Returns whether the store's files have grown without its data, for example during a long view. The node then calls
    /// [`reclaim_space`](Self::reclaim_space) when there are few writes, at most once a minute. This must not block.
    fn is_bloated(&self) -> bool {
        false
    }

    /// Return true to promise that a flush is cheap, and that the store never needs to be rebuilt after a crash. With
    /// `snapshot.checkpoints`, the node then [keeps no copy](crate::StateMachine::has_durable_state) of the data.
    fn has_durable_state(&self) -> bool {
        false
    }

    /// Returns the store's support for cheap copies. With `snapshot.checkpoints`, the node keeps one to rebuild a lost store.
    fn checkpoints(&self) -> Option<&dyn Checkpoints> {
        None
    }

    /// Returns the store's own metrics. The node calls this every few seconds, on a thread that may block.
    fn store_metrics(&self) -> Vec<StoreMetric> {
        Vec::new()
    }

    /// Reads the stored data to find damage; see [`Scrubber`]. The default scans every pair, unless the store is volatile. Override it
    /// if scans use a cache or do not verify checksums.
    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<(), Error> {
        if self.is_volatile() { Ok(()) } else { crate::scrub_pairs(self, scrubber) }
    }

    /// Returns the longest key and value that the store can hold. The result must not change while the store is open.
    ///
    /// Reads, deletes and the bounds of a range may still name a longer key. Treat it as a key that does not exist.
    ///
    /// The store is never given a larger pair. The leader cannot reject some pairs in advance: a session's stored response, the history
    /// of a range deletion, accumulated grants, the rows of an application that runs on every replica, and data from before the member
    /// joined. The member splits those into records that fit. While it holds split pairs, reads and writes need an extra lookup, and
    /// installing a snapshot keeps those pairs in memory. A store that declares no limits receives every pair whole, and the first three
    /// kinds can exceed 16 MiB.
    fn store_limits(&self) -> StoreLimits {
        StoreLimits::FULL
    }

    /// Returns true if all data is lost when the process restarts.
    fn is_volatile(&self) -> bool {
        false
    }
}

/// Point-in-time copies of a [`KvStore`] that share its files. Law: `a_checkpoint_keeps_its_contents`.
///
/// Implement `save` and `read`, and return the store from [`KvStore::checkpoints`]. The node uses them like this:
///
/// ```
/// # use {d_engine_core::*, std::path::Path};
/// fn save_and_read(store: &dyn Checkpoints, dir: &Path) -> Result<()> {
///     store.save(dir)?;
///     store.read(dir, &mut |view| view.scan(KeyRange::ALL, 100, Direction::Forward).map(drop))
/// }
/// ```
pub trait Checkpoints {
    /// Creates the directory `dir`, with a copy of the contents that is durable on return. Later writes must not affect the copy.
    ///
    /// The node flushes the store first, and writes nothing during this call, so it should be quick whatever the size of the data.
    /// The copy consists of regular files, without subdirectories.
    ///
    /// # Errors
    /// Return `Unsupported` if no cheap copy can be made in `dir`. The node then takes portable snapshots, unless the store
    /// [is durable](KvStore::has_durable_state).
    fn save(&self, dir: &Path) -> Result<(), Error>;

    /// Runs `f` on the copy in `dir`, without changing its files. It may have been moved, and the store that saved it may be gone.
    /// `f` may call any method of this store.
    ///
    /// # Errors
    /// Damage must be reported as `Corrupt`.
    fn read(&self, dir: &Path, f: &mut dyn FnMut(&dyn KvView) -> Result<(), Error>) -> Result<(), Error>;

    /// Releases what this store keeps on its server for any checkpoint other than those in the directories `kept`, which may include
    /// checkpoints of other stores. The default does nothing, which is right if a checkpoint consists only of its files.
    ///
    /// The node calls this on a [remote](crate::StoreLocation::Remote) store after each snapshot, and never during a `save`. Each call
    /// therefore makes up for an earlier one that a crash has prevented, and for an interrupted `save`.
    ///
    /// # Errors
    /// Release nothing if one of `kept` is unreadable, or if another handle has taken the store over. The node only logs the error.
    fn retain(&self, _kept: &[PathBuf]) -> Result<(), Error> {
        Ok(())
    }
}

/// A read-only view of a [`KvStore`] at one point in time.
///
/// Implement [`get`](Self::get) and [`scan`](Self::scan), typically on a read transaction, and provide it in [`KvStore::with_view`]:
///
/// ```
/// # use d_engine_core::*;
/// # trait MyStore {
/// # fn begin_read(&self) -> Result<impl KvView>;
/// fn with_view(&self, f: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<bool> {
///     let transaction = self.begin_read()?;
///     f(&transaction)?;
///     Ok(true)
/// }
/// # }
/// ```
pub trait KvView {
    /// Returns the value of `key` in this view.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// Returns at most `limit` pairs in the range from this view, ordered by `direction`.
    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>, Error>;

    /// Like [`scan`](Self::scan), but may stop once the keys and values that it returns have reached `bytes`.
    ///
    /// Implement this if the data can exceed memory: a snapshot reads up to 1,024 pairs at once, and cannot foresee their size.
    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        _bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.scan(range, limit, direction)
    }

    /// Returns the exact number of keys in the range, if the store knows it without reading them. On `None`, the caller falls
    /// back to a scan.
    fn count_keys(&self, _range: KeyRange<'_>) -> Option<u64> {
        None
    }

    /// Calls `f` with each key and value of the range in ascending order, and returns true. This is for a store that has the pairs
    /// in memory and need not copy them. Any other returns false without calling `f`, and the caller falls back to a scan.
    fn visit_pairs(&self, _range: KeyRange<'_>, _f: &mut dyn FnMut(&[u8], &[u8])) -> bool {
        false
    }
}
