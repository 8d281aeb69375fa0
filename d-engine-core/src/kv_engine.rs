//! The Raft log and the hard state in an ordered map.
//!
//! | key | value |
//! |---|---|
//! | `ends` | purge boundary and last index, which decide what of the log counts |
//! | `entry`, index (big-endian u64) | the entry as encoded |
//! | `hard state` | as encoded |
//!
//! What must be durable at once is one small record, so that a full disk can be answered by putting the old one back. Entries that
//! do not count any more are removed afterwards, or when the store is opened.

use std::marker::PhantomData;
use std::ops::{Bound, RangeInclusive};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use async_trait::async_trait;
use bytes::Bytes;
use d_engine_types::sync::{lock, read_lock, write_lock};
use d_engine_types::{seal, unseal};

use crate::{
    Direction, Entry, Error, HardState, KeyRange, KvStore, LogId, LogStore, LogSummary, MetaStore, Result, Scrubber,
    Severity, StorageEngine, StoreLimits, WriteBatch,
};

const ENDS: &[u8] = b"ends";
const ENTRY: &[u8] = b"entry";
const HARD_STATE: &[u8] = b"hard state";
const ENDS_VERSION: u8 = 1;
/// The maximum number of entries that one scan reads.
const PAGE: usize = 64;
/// The size of the entries that are in memory at once while the log is summarized.
const SUMMARY_CHUNK_BYTES: usize = 4 << 20;

fn entry_key(index: u64) -> Bytes {
    [ENTRY, &index.to_be_bytes()].concat().into()
}

/// A [`StorageEngine`] that keeps the Raft log and the hard state in a dedicated [`KvStore`].
///
/// With it, a backend only has to implement the five required methods of `KvStore`. Unlike state machine data, the log cannot be
/// rebuilt, so the store must meet additional requirements:
///
/// * The engine flushes after each group of writes, so [`flush`](KvStore::flush) should cost no more than an fsync.
/// * Flushed writes must survive power loss.
/// * A store with a missing file must return an error instead of opening empty, which would lose the node's vote.
pub struct KvStorageEngine<S: KvStore> {
    stores: Arc<KvLog<S>>,
    is_volatile: bool,
    survives_power_loss: bool,
}

impl<S: KvStore> KvStorageEngine<S> {
    /// Opens the log and the hard state in `store`, which must not be used for anything else.
    ///
    /// # Errors
    /// Returns `Corrupt` if the store contains other data or is corrupt, and propagates errors from the store.
    pub fn new(store: S) -> Result<Self> {
        Self::open(store, false)
    }

    /// Like [`new`](Self::new), but opening writes nothing. Use it for a store that is [read-only](crate::BackendOptions::is_read_only).
    ///
    /// # Errors
    /// Returns the errors of `new`.
    pub fn read_only(store: S) -> Result<Self> {
        Self::open(store, true)
    }

    fn open(store: S, is_read_only: bool) -> Result<Self> {
        let found = store.get(ENDS)?;
        if found.is_none() && !store.scan(KeyRange::ALL, 1, Direction::Forward)?.is_empty() {
            return Err(Error::corrupt(
                "key-value store: found keys but no log metadata; the log requires a dedicated store",
            ));
        }
        let ends = found.as_deref().map_or(Ok(Ends::default()), Ends::decode)?;
        let is_volatile = store.is_volatile();
        let log =
            Arc::new(MapLog { store, writer: Mutex::new(None), ends: Mutex::new(ends), reading: RwLock::default() });
        let engine =
            Self { stores: KvLog::of(log.clone(), log.clone()), is_volatile, survives_power_loss: !is_volatile };
        if is_read_only {
            return Ok(engine);
        }
        if found.is_none() {
            log.save(ENDS, ends.encode())?;
        }
        match log.remove(0..=ends.purged.index).and_then(|()| log.remove(ends.last.saturating_add(1)..=u64::MAX)) {
            // Entries outside the log are harmless, so a full disk does not prevent opening.
            Err(error) if error.severity() != Severity::Retryable => Err(error),
            _ => Ok(engine),
        }
    }

    /// Uses the stores of `engine` instead of a `KvStore`.
    ///
    /// With this, a [`Backend`](crate::Backend) can give new directories another log, and still open its existing ones.
    pub fn delegating_to(engine: &impl StorageEngine) -> Self {
        Self {
            stores: KvLog::of(engine.log_store(), engine.meta_store()),
            is_volatile: engine.is_volatile(),
            survives_power_loss: engine.survives_power_loss(),
        }
    }
}

impl<S: KvStore> StorageEngine for KvStorageEngine<S> {
    type LogStore = KvLog<S>;
    type MetaStore = KvLog<S>;

    fn log_store(&self) -> Arc<KvLog<S>> {
        Arc::clone(&self.stores)
    }

    fn meta_store(&self) -> Arc<KvLog<S>> {
        Arc::clone(&self.stores)
    }

    fn is_volatile(&self) -> bool {
        self.is_volatile
    }

    fn survives_power_loss(&self) -> bool {
        self.survives_power_loss
    }
}

/// The Raft log and the hard state of a [`KvStorageEngine`].
pub struct KvLog<S: KvStore> {
    // The auto traits of this type follow those of `S`.
    log: AssertUnwindSafe<Arc<dyn LogStore>>,
    meta: AssertUnwindSafe<Arc<dyn MetaStore>>,
    store: PhantomData<S>,
}

impl<S: KvStore> KvLog<S> {
    fn of(log: Arc<dyn LogStore>, meta: Arc<dyn MetaStore>) -> Arc<Self> {
        Arc::new(Self { log: AssertUnwindSafe(log), meta: AssertUnwindSafe(meta), store: PhantomData })
    }
}

crate::forward_log_store!(KvLog<S: KvStore>, log);
crate::forward_meta_store!(KvLog<S: KvStore>, meta);

/// Which entries count.
#[derive(Clone, Copy, Default)]
struct Ends {
    purged: LogId,
    last: u64,
}

impl Ends {
    fn encode(self) -> Bytes {
        let mut out = vec![0; 4];
        out.push(ENDS_VERSION);
        for field in [self.purged.term, self.purged.index, self.last] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        seal(out)
    }

    fn decode(bytes: &[u8]) -> Result<Self> {
        let mut reader = unseal(bytes, "log bounds", ENDS_VERSION)?;
        let purged = LogId::new(reader.u64()?, reader.u64()?);
        let ends = Self { purged, last: reader.u64()? };
        reader.finish()?;
        Ok(ends)
    }

    fn expect_kept(&self, index: u64) -> Result<()> {
        if index > self.purged.index { Ok(()) } else { Err(Error::Compacted { first: self.purged.index + 1 }) }
    }
}

/// The Raft log and the hard state of one node in a [`KvStore`].
struct MapLog<S: KvStore> {
    store: S,
    /// Locked by who writes. The first failed write or sync, after which all others are refused.
    writer: Mutex<Option<String>>,
    /// Never locked during a call to the store, which may hang.
    ends: Mutex<Ends>,
    /// Shared while entries are read, and exclusive while entries are taken out of the log. Appends do not wait for reads.
    reading: RwLock<()>,
}

impl<S: KvStore> MapLog<S> {
    fn writer(&self) -> Result<MutexGuard<'_, Option<String>>> {
        let writer = lock(&self.writer);
        match &*writer {
            None => Ok(writer),
            Some(why) => Err(Error::Poisoned { why: why.clone() }),
        }
    }

    fn ends(&self) -> Ends {
        *lock(&self.ends)
    }

    fn set_ends(&self, new: Ends) {
        let _no_reader = write_lock(&self.reading);
        *lock(&self.ends) = new;
    }

    /// Replaces a record durably, or leaves the old one.
    fn save(&self, key: &'static [u8], value: Bytes) -> Result<()> {
        let put = |value: Option<Bytes>| {
            let mut batch = WriteBatch::new();
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
            self.store.write(batch)
        };
        let old = self.store.get(key)?;
        put(Some(value))?;
        self.store.flush().or_else(|error| {
            if error.severity() == Severity::Retryable {
                put(old)?;
            }
            Err(error)
        })
    }

    /// Deletes the records of entries that are outside the log.
    fn remove(&self, indexes: RangeInclusive<u64>) -> Result<()> {
        if indexes.is_empty() {
            return Ok(());
        }
        let (start, end) = (entry_key(*indexes.start()), entry_key(*indexes.end()));
        self.store.delete_range(KeyRange { start: Bound::Included(&start), end: Bound::Included(&end) })
    }

    fn scan(&self, indexes: &RangeInclusive<u64>, limit: usize, bytes: usize) -> Result<Vec<(Bytes, Bytes)>> {
        let (start, end) = (entry_key(*indexes.start()), entry_key(*indexes.end()));
        let range = KeyRange { start: Bound::Included(&start), end: Bound::Included(&end) };
        self.store.scan_within(range, limit, bytes, Direction::Forward)
    }

    /// The end of the log from `from` on becomes `entries`; the next index, if none is given.
    fn replace_end(&self, from: Option<u64>, entries: &[Entry]) -> Result<()> {
        let mut writer = self.writer()?;
        let ends = self.ends();
        let next = ends.last + 1;
        let from = from.map_or(next, |from| from.min(next));
        ends.expect_kept(from)?;
        Entry::check_contiguous(from, entries)?;
        let new = Ends { last: from - 1 + entries.len() as u64, ..ends };
        let mut batch = WriteBatch::new();
        batch.put(ENDS, new.encode());
        (from..next).for_each(|index| batch.delete(entry_key(index)));
        entries.iter().for_each(|entry| batch.put(entry_key(entry.index), entry.encode()));
        let _no_reader = (from < next).then(|| write_lock(&self.reading));
        noted(&mut writer, self.store.write(batch))?;
        *lock(&self.ends) = new;
        Ok(())
    }

    /// The log begins and ends elsewhere, durably on return.
    fn move_ends(&self, writer: &mut Option<String>, new: Ends) -> Result<()> {
        let old = self.ends();
        noted(writer, self.save(ENDS, new.encode()))?;
        self.set_ends(new);
        let removed =
            self.remove(0..=new.purged.index).and_then(|()| self.remove(new.last.saturating_add(1)..=old.last));
        match noted(writer, removed) {
            // They do not count any more; the next open tries again.
            Err(error) if error.severity() == Severity::Retryable => Ok(()),
            removed => removed,
        }
    }

    fn read(&self, range: RangeInclusive<u64>, max_bytes: usize) -> Result<Vec<Entry>> {
        let (_reading, ends) = (read_lock(&self.reading), self.ends());
        ends.expect_kept(*range.start())?;
        let (mut next, last) = (*range.start(), ends.last.min(*range.end()));
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while next <= last {
            // Judging by the entries so far, read only as many as fit, and the one that ends the result.
            let fitting = match entries.len() {
                _ if max_bytes == usize::MAX => PAGE,
                0 => 0,
                count => max_bytes.saturating_sub(bytes) / (bytes / count),
            };
            let page = self.scan(&(next..=last), PAGE.min(fitting + 1), max_bytes.max(1))?;
            if page.is_empty() {
                return Err(damaged(next, "the entry is missing"));
            }
            for (_, encoded) in page {
                let entry = decode(next, encoded)?;
                bytes += entry.encoded_len();
                if !entries.is_empty() && bytes > max_bytes {
                    return Ok(entries);
                }
                entries.push(entry);
                next += 1;
            }
        }
        Ok(entries)
    }
}

/// Remembers the first failure after which the store is not to be trusted.
fn noted<T>(writer: &mut Option<String>, result: Result<T>) -> Result<T> {
    result.inspect_err(|error| {
        if error.severity() != Severity::Retryable {
            writer.get_or_insert_with(|| error.to_string());
        }
    })
}

fn damaged(index: u64, what: &str) -> Error {
    Error::Corrupt { place: format!("log entry {index}: {what}"), indexes: Some(index..=index) }
}

fn decode(index: u64, encoded: Bytes) -> Result<Entry> {
    match Entry::decode(encoded) {
        Ok(entry) if entry.index == index => Ok(entry),
        Ok(entry) => Err(damaged(index, &format!("found entry {} instead", entry.id()))),
        Err(newer @ Error::Unsupported { .. }) => Err(newer),
        Err(error) => Err(damaged(index, &error.to_string())),
    }
}

impl<S: KvStore> Drop for MapLog<S> {
    fn drop(&mut self) {
        if self.writer().is_ok() {
            // Nobody is left to be told of a failure.
            let _ = self.store.flush();
        }
    }
}

#[async_trait]
impl<S: KvStore> LogStore for MapLog<S> {
    async fn persist_entries(&self, entries: Vec<Entry>) -> Result<()> {
        self.replace_end(None, &entries)
    }

    async fn entry(&self, index: u64) -> Result<Option<Entry>> {
        Ok(self.read(index..=index, usize::MAX)?.pop())
    }

    async fn get_entries(&self, range: RangeInclusive<u64>) -> Result<Vec<Entry>> {
        self.read(range, usize::MAX)
    }

    async fn read_limited(&self, range: RangeInclusive<u64>, max_bytes: usize) -> Result<Vec<Entry>> {
        self.read(range, max_bytes)
    }

    async fn summary(&self) -> Result<LogSummary> {
        let ends = self.ends();
        let mut summary = LogSummary::new(ends.purged);
        while summary.last.index < ends.last {
            let entries = self.read(summary.last.index + 1..=ends.last, SUMMARY_CHUNK_BYTES)?;
            if entries.is_empty() {
                // The log was truncated meanwhile.
                break;
            }
            entries.iter().try_for_each(|entry| summary.push(entry))?;
        }
        Ok(summary)
    }

    async fn purge(&self, up_to: LogId) -> Result<()> {
        let mut writer = self.writer()?;
        let ends = self.ends();
        if up_to.index <= ends.purged.index {
            return Ok(());
        }
        let keeps_rest = self.read(up_to.index..=up_to.index, 0)?.pop().is_some_and(|entry| entry.term == up_to.term);
        let last = if keeps_rest { ends.last } else { up_to.index };
        self.move_ends(&mut writer, Ends { purged: up_to, last })
    }

    async fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        self.store.scrub(scrubber)?;
        // The store may have no checksums, but each entry has one.
        crate::scrub::read_entries(self, scrubber).await
    }

    async fn truncate(&self, from_index: u64) -> Result<()> {
        self.replace_end(Some(from_index), &[])
    }

    async fn replace_from(&self, from: u64, entries: Vec<Entry>) -> Result<()> {
        self.replace_end(Some(from), &entries)
    }

    async fn flush(&self) -> Result<()> {
        let mut writer = self.writer()?;
        noted(&mut writer, self.store.flush())
    }

    async fn reset(&self) -> Result<()> {
        let mut writer = self.writer()?;
        self.move_ends(&mut writer, Ends::default())
    }

    fn store_metrics(&self) -> Vec<crate::StoreMetric> {
        self.store.store_metrics()
    }

    fn store_limits(&self) -> StoreLimits {
        StoreLimits::FULL.with_entry_bytes(self.store.store_limits().value_bytes())
    }

    fn last_index(&self) -> u64 {
        self.ends().last
    }

    fn purged(&self) -> LogId {
        self.ends().purged
    }
}

impl<S: KvStore> MetaStore for MapLog<S> {
    fn save_hard_state(&self, state: &HardState) -> Result<()> {
        let mut writer = self.writer()?;
        noted(&mut writer, self.save(HARD_STATE, state.encode()))
    }

    fn load_hard_state(&self) -> Result<Option<HardState>> {
        self.store.get(HARD_STATE)?.map(|state| HardState::decode(&state)).transpose()
    }
}
