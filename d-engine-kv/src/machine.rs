//! The key-value state machine: a single writer applies entries to one store, and any thread may read.

use std::any::Any;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use d_engine_core::command::{AccessControl, EncodedPut, KvWatch, check_app_name, check_key};
use d_engine_core::snapshot::SnapshotCompression;
use d_engine_core::sync::{lock, read_lock, write_lock};
use d_engine_core::{
    ApplyResult, DigestView, Direction, Entry, Error, KeyValueCounts, KvAnswer, KvCommand, KvQuery, KvRequest, KvStore,
    KvView, LogId, Result, SnapshotChecksum, SnapshotMetadata, SnapshotView, StateMachine, WatchSink, WriteBatch,
};

use crate::app::{self, Applied, Attached, Handler};
use crate::apply::evaluate::evaluate;
use crate::apply::records_size::RecordsSize;
use crate::chunk::budget::{BUDGET_BYTES, Budget, RecordLenMax};
use crate::chunk::overlay::Deferral;
use crate::format::cluster_label;
use crate::format::layout::{
    BOOKKEEPING_KEY, Bookkeeping, StoreRange, advertised_key, history_key, store_key, with_store_key,
};
use crate::format::record::Record;
use crate::history::clock::{AGES_NODE, HistoryClock};
use crate::history::deferred::Deferred;
use crate::history::in_place::defer_copies;
use crate::history::retention::Retention;
use crate::leases::clock::LeaseClock;
use crate::read::bookkeeping_cache::BookkeepingCache;
use crate::read::digest;
use crate::read::query::{Paging, answer};
use crate::sessions::idle::IdleClock;
use crate::snapshot::checkpoint;
use crate::snapshot::portable;
use crate::store::deferred_delete::SweptStore;
use crate::store::scan::{Present, Scan};
use crate::store::stack;
use crate::store::staging::{self, Stage};
use crate::store::undo::UndoShared;
use crate::tables::{Jump, Tables};
use crate::watch::{Watches, snapshot_history, stubs};

/// The interval between progress messages, for watchers that request them.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The shorter interval under heavy writes, so that a watcher that reconnects resumes near the end of the history.
const BUSY_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of deferred-deletion steps per tick.
const SWEEPS_PER_TICK: usize = 16;
/// While deleted records stay in place, a lease counts as at least this many keys, so that one expiry adds only a few hundred removals.
const SHORT_LEASE_KEYS_MIN: u64 = 64;
/// Writes wait for a tick, so its background work stops after this time. That work does not change the replicated state.
const TICK_BUDGET: Duration = Duration::from_millis(8);
/// The default of `limits.max_value_bytes`.
const VALUE_LEN_DEFAULT: usize = 1 << 20;

/// The built-in key-value state machine. It requires exclusive use of its [`KvStore`].
///
/// Each entry contains an encoded [`KvRequest`], and its response is an encoded [`KvOutcome`](d_engine_core::KvOutcome). The
/// response to an entry that was already applied is empty. [`read_at`](StateMachine::read_at) takes an encoded [`KvQuery`] and
/// returns an encoded [`KvAnswer`]. [`watch`](StateMachine::watch) takes an encoded [`KvWatch`] and delivers encoded
/// [`WatchMessage`](d_engine_core::command::WatchMessage)s.
///
/// Each chunk is written to the store as one batch, or as several batches of whole entries if it touches many megabytes. Records,
/// leases, sessions, the last applied id, the revision and the key count therefore become visible together, and become durable
/// together. If a later batch fails, the retry of the chunk also returns the responses of the earlier ones.
pub struct KvStateMachine {
    store: Arc<SweptStore>,
    undo: Arc<UndoShared>,
    /// Held exclusively while a chunk is applied or the state is replaced.
    applying: Arc<RwLock<Live>>,
    /// A cached copy of the store's bookkeeping record. It is never ahead of the store.
    book: BookkeepingCache,
    /// The numbers of leases and sessions, readable while a chunk is being applied.
    leases_count: AtomicU64,
    sessions_count: AtomicU64,
    /// The estimated size of the stored history, and the limit above which the leader compacts it.
    history_bytes: AtomicU64,
    history_bytes_max: AtomicU64,
    /// Absent if the store reports its own size. Locked after `applying`.
    records_size: Option<Mutex<RecordsSize>>,
    /// The size of the records and the history of a store on disk, as of the last tick.
    disk_data_bytes: Mutex<Option<u64>>,
    paging: Paging,
    clock: Mutex<Clock>,
    watches: Watches,
    access: Arc<AccessControl>,
    handler: Option<Arc<dyn Handler>>,
    app: Attached,
    /// Whether the revision bump that follows a restore is still pending. Readable while a chunk is being applied.
    awaits_jump: AtomicBool,
    compression: SnapshotCompression,
    tick_budget: Duration,
    budget_bytes: usize,
    value_len_max: usize,
    /// The results of the parts that the last call of `apply` wrote before it failed.
    unreported: Mutex<Vec<ApplyResult>>,
    has_background_work: AtomicBool,
    /// Whether the last tick had no room to remove deleted data.
    is_removal_waiting: AtomicBool,
    running: AtomicBool,
}

/// The state that is needed to apply entries.
struct Live {
    tables: Tables,
    /// Set if `tables` may differ from the store, for example because a chunk was evaluated but not written.
    stale: bool,
    /// The keys of the saved watch history, which is valid only for the current state. The next chunk deletes them.
    saved_history: Vec<Bytes>,
    retention: Retention,
    /// The cluster of the node that runs this machine, once it is known.
    cluster: Option<u128>,
    /// Whether the store is known to record `cluster`.
    is_labelled: bool,
}

impl Applied for RwLock<Live> {
    fn between_chunks(&self, read: &mut dyn FnMut(&Tables)) {
        let live = read_lock(self);
        if !live.stale {
            read(&live.tables);
        }
    }
}

/// The state that depends on this node's clock.
#[derive(Default)]
struct Clock {
    leases: LeaseClock,
    history: HistoryClock,
    sessions: IdleClock,
    progress_sent_at: Duration,
}

impl KvStateMachine {
    /// Creates a state machine that resumes from the store's current contents.
    ///
    /// # Errors
    /// Returns `Invalid` if the store contains other data and `Unsupported` if a newer version wrote it, and propagates errors
    /// from the store.
    pub fn new(store: impl KvStore) -> Result<Self> {
        Self::from_arc(Arc::new(store))
    }

    /// Like [`new`](KvStateMachine::new), for a store that is already shared. Nothing else may write to it.
    ///
    /// # Errors
    /// The same as for [`new`](KvStateMachine::new).
    pub fn from_arc(store: Arc<dyn KvStore>) -> Result<Self> {
        let book = Bookkeeping::open(&Present(&*store))?;
        let undo = Arc::default();
        let store = Arc::new(stack::wrap(store, Arc::clone(&undo))?);
        let tables = Tables::load(&Present(&*store))?;
        let (saved_history, saved) = load_history(&Present(&*store))?;
        let access = Arc::new(AccessControl::default());
        tables.access.show(&access);
        let paging = Paging::default();
        let retention = Retention::new(tables.settings.history, book.revision, &paging.holds);
        let (leases, sessions, awaits_jump) =
            (tables.leases.len(), tables.sessions.len(), tables.settings.awaits_jump());
        let live = Live { tables, stale: false, saved_history, retention, cluster: None, is_labelled: false };
        let applying = Arc::new(RwLock::new(live));
        Ok(Self {
            leases_count: AtomicU64::new(leases as u64),
            sessions_count: AtomicU64::new(sessions as u64),
            handler: None,
            app: Attached::new(store.clone(), Arc::<RwLock<Live>>::downgrade(&applying)),
            awaits_jump: AtomicBool::new(awaits_jump),
            undo,
            applying,
            history_bytes: AtomicU64::new(0),
            history_bytes_max: AtomicU64::new(u64::MAX),
            records_size: store.memory_bytes().is_none().then(|| RecordsSize::open(&Present(&*store), &book).into()),
            disk_data_bytes: Mutex::default(),
            book: BookkeepingCache::new(book),
            clock: Mutex::default(),
            watches: Watches::new(Arc::<SweptStore>::downgrade(&store), Arc::clone(&paging.holds), &book, &saved),
            paging,
            store,
            access,
            compression: SnapshotCompression::None,
            tick_budget: TICK_BUDGET,
            budget_bytes: BUDGET_BYTES,
            value_len_max: VALUE_LEN_DEFAULT,
            unreported: Mutex::default(),
            has_background_work: AtomicBool::new(false),
            is_removal_waiting: AtomicBool::new(false),
            running: AtomicBool::new(false),
        })
    }

    /// Sets the application that runs inside this state machine. Every member of the cluster needs the same one.
    ///
    /// Once the leader has installed it, a node without it, or with a version below the active one, fails to start.
    #[must_use]
    pub fn with_handler(mut self, handler: Arc<dyn Handler>) -> Self {
        self.handler = Some(handler);
        self
    }

    /// Sets how many bytes of recent changes are kept for watchers that reconnect or start at a past revision. The default is 16
    /// MiB.
    ///
    /// The revision with the most data does not count towards the limit, so it cannot evict all the others. Changes that active
    /// watchers have not received yet are kept beyond the limit, up to four times as many bytes.
    #[must_use]
    pub fn with_watch_history(self, bytes: usize) -> Self {
        self.watches.set_history_bytes(bytes);
        self
    }

    /// Sets the compression for snapshots that this state machine writes. The default is no compression. The setting affects
    /// neither which snapshots can be read nor the digest of the state.
    #[must_use]
    pub fn with_snapshot_compression(mut self, compression: SnapshotCompression) -> Self {
        self.compression = compression;
        self
    }

    /// Sets a directory for unnamed temporary files. If the store has no views, they hold the values that are overwritten during a
    /// snapshot or long read. Without a directory, writes wait once those values occupy 64 MiB of memory.
    #[must_use]
    pub fn with_scratch_directory(self, directory: impl Into<std::path::PathBuf>) -> Self {
        *lock(&self.undo.directory) = Some(directory.into());
        self
    }

    /// Lowers the size from which deletions are swept in the background, so that tests can reach that code with few keys.
    #[doc(hidden)]
    #[must_use]
    pub fn with_direct_deletions_max(self, keys: usize) -> Self {
        self.store.set_direct_keys_max(keys);
        self
    }

    /// Sets the time for a tick's background work, so that tests do not depend on the speed of the machine.
    #[doc(hidden)]
    #[must_use]
    pub fn with_tick_budget(mut self, budget: Duration) -> Self {
        self.tick_budget = budget;
        self
    }

    /// Sets the memory budget for applying entries, so that tests can exceed it with little data.
    #[doc(hidden)]
    #[must_use]
    pub fn with_apply_budget(mut self, bytes: usize) -> Self {
        self.budget_bytes = bytes;
        self
    }

    /// Passes on `limits.max_value_bytes`, which decides how many records of unknown length are read at once.
    #[doc(hidden)]
    #[must_use]
    pub fn with_value_len_max(mut self, bytes: usize) -> Self {
        // The stored values may predate a lower limit.
        self.value_len_max = bytes.max(VALUE_LEN_DEFAULT);
        self
    }

    /// Applies as many leading entries as fit in memory with their responses, and at least one, and returns their results. The
    /// response to an already applied entry is empty.
    #[doc(hidden)]
    pub fn apply_part(&self, chunk: &[Entry]) -> Result<Vec<ApplyResult>> {
        let mut live = write_lock(&self.applying);
        self.store.settle()?;
        if live.stale {
            live.tables = Tables::load(&Present(&*self.store))?;
            live.tables.access.show(&self.access);
        }
        // Cleared once the batch is written, so it stays set if anything below fails or panics.
        live.stale = true;
        let (before, jump_before) = (self.book.now(), live.tables.settings.jump);
        let room = |has_history| self.watches.room(has_history, self.records_size.is_some());
        let stage: Stage<'_> = &|value| self.store.stage(value);
        let deferral = Deferral {
            direct_keys_max: self.store.direct_keys_max(live.tables.settings.history.is_some()),
            room: &room,
            // After a crash, a store with nothing but staged values would look like that of another program.
            stage: (before != Bookkeeping::default()).then_some(stage),
        };
        // An application's commands can write any amount, so they must not be in the part that cannot stage.
        let is_first_alone = deferral.stage.is_none() && self.handler.is_some() && self.records_size.is_some();
        let chunk = if is_first_alone { &chunk[..chunk.len().min(1)] } else { chunk };
        let mut size = self.records_size.as_ref().map(lock);
        let record_len_max = size.as_deref().map(|size| |key: &[u8]| size.record_len_max(key, self.value_len_max));
        let budget = Budget::new(self.budget_bytes, record_len_max.as_ref().map(|len_max| len_max as RecordLenMax<'_>));
        let mut evaluated =
            evaluate(&*self.store, before, &mut live.tables, chunk, budget, deferral, self.handler.as_deref())?;
        if let Some(mut batch) = evaluated.batch {
            let mut removals: Vec<_> = evaluated.deferred.iter().map(|deletion| deletion.removal.clone()).collect();
            if live.tables.settings.history.is_some() {
                removals.extend(defer_copies(&evaluated.changes, before.revision, &self.store.shortage, &mut batch)?);
                removals.sort_by_key(|removal| removal.revision);
            }
            if evaluated.has_stubs {
                let has_history = live.tables.settings.history.is_some();
                let room = evaluated.deferred.last().map_or_else(|| room(has_history), Deferred::room_left);
                staging::prepare(&mut batch, &Present(&*self.store), stage)?;
                stubs::resolve(&mut evaluated.changes, &Present(&*self.store), room)?;
            }
            if let Some(installed) = &live.tables.app {
                self.app.before_write(installed, self.handler.as_deref(), &evaluated.changes)?;
            }
            live.saved_history.iter().for_each(|key| batch.delete(key.clone()));
            if let Some((key, value)) = live.cluster.filter(|_| !live.is_labelled).map(cluster_label::pair) {
                batch.put(key, value);
            }
            let (kept, holds) = (live.tables.settings.history, &self.paging.holds);
            let removal = live.retention.plan_with_chunk(&self.store, holds, &evaluated.changes, &mut batch)?;
            if kept.is_none() || evaluated.deferred.iter().any(|deletion| !deletion.removal.keeps_history) {
                holds.interrupt();
            }
            // Publish access changes first, so that no reader or watcher sees a write made after its permission was revoked.
            live.tables.access.show_changes(&self.access);
            let written = self.book.change(|| self.store.write_removing(batch, removals).map(|()| evaluated.book));
            written.inspect_err(|_| self.show_stored_access())?;
            live.saved_history.clear();
            live.is_labelled = live.cluster.is_some();
            let changes = (&evaluated.changes[..], &evaluated.deferred[..]);
            live.retention.written(removal, changes, (kept, evaluated.book.revision), holds);
            if let Some(size) = &mut size {
                size.written(before.revision, &evaluated.book, &evaluated.changes, &evaluated.deferred);
                size.note_longest_read(evaluated.longest_read);
            }
            self.restart_leases(&mut live.tables);
            if live.tables.settings.jump != jump_before
                && let Some(Jump::To(revision)) = live.tables.settings.jump
            {
                self.watches.reset(revision);
                evaluated.changes.retain(|change| change.revision > revision);
                evaluated.deferred.retain(|deletion| deletion.removal.revision > revision);
            }
            let omissions = if evaluated.has_stubs { stubs::omit(&mut evaluated.changes) } else { Vec::new() };
            self.watches.publish(evaluated.changes, evaluated.deferred, omissions);
        }
        self.show_counts(&live);
        live.stale = false;
        Ok(chunk
            .iter()
            .zip(evaluated.responses)
            .map(|(entry, response)| ApplyResult::new(entry.index, response))
            .collect())
    }

    /// Does one tick's share of the work that does not change the replicated state.
    fn work_in_background(&self) {
        let started = Instant::now();
        let has_time = || started.elapsed() < self.tick_budget && !self.store.is_congested();
        // After an error, the next regular tick retries. If the store has failed, the next chunk reports that.
        let outcomes = [self.sweep(&has_time), self.maintain_history(&has_time)];
        let has_more = matches!(outcomes, [Ok(true), Ok(_)] | [Ok(_), Ok(true)]);
        let refusal = outcomes.into_iter().filter_map(Result::err).find(|error| matches!(error, Error::NoSpace { .. }));
        if !self.is_removal_waiting.swap(refusal.is_some(), Ordering::Relaxed)
            && let Some(error) = refusal
        {
            tracing::warn!(%error, "the removal of deleted data is paused until there is room");
        }
        let is_measuring = self.measure_data().unwrap_or(false);
        self.has_background_work.store((has_more || is_measuring) && !self.store.is_congested(), Ordering::Relaxed);
    }

    /// Publishes the size of the data on disk, and returns whether some records have yet to be measured.
    fn measure_data(&self) -> Result<bool> {
        let Some(size) = &self.records_size else { return Ok(false) };
        let (live, mut size) = (read_lock(&self.applying), lock(size));
        let is_settled = !live.stale && !self.store.is_sweeping();
        if is_settled {
            size.survey(&Present(&*self.store), &self.book.now())?;
        }
        let records = size.bytes().filter(|_| is_settled && live.retention.is_measured());
        *lock(&self.disk_data_bytes) = records.map(|bytes| bytes + live.retention.bytes());
        Ok(is_settled && size.bytes().is_none())
    }

    fn data_bytes(&self) -> Option<u64> {
        self.store.memory_bytes().or_else(|| *lock(&self.disk_data_bytes))
    }

    /// Saves the size of the records. After an error, the next start measures them.
    fn save_records_size(&self) {
        let live = write_lock(&self.applying);
        let size = self.records_size.as_ref().filter(|_| !live.stale);
        if let Some(batch) = size.and_then(|size| lock(size).to_batch(self.store.store_limits().value_bytes())) {
            let _ = self.store.write(batch);
        }
    }

    /// Runs some steps of the pending large deletions, and returns whether more can follow at once.
    fn sweep(&self, has_time: &dyn Fn() -> bool) -> Result<bool> {
        for _ in (0..SWEEPS_PER_TICK).take_while(|step| self.store.has_pending() && (*step == 0 || has_time())) {
            let live = write_lock(&self.applying);
            live.retention.release(&self.store, &self.paging.holds);
            if !self.store.sweep()? {
                break;
            }
        }
        Ok(self.store.is_sweeping())
    }

    /// Removes some compacted history, or measures some, and returns whether any work remains.
    fn maintain_history(&self, has_time: &dyn Fn() -> bool) -> Result<bool> {
        // Checked first, because the exclusive lock waits for the queries that are starting.
        if !read_lock(&self.applying).retention.has_work(&self.paging.holds) {
            return Ok(false);
        }
        let mut live = write_lock(&self.applying);
        // After a failed write or snapshot installation, the store's history is unknown.
        if live.stale {
            return Ok(false);
        }
        let result = live.retention.maintain(&self.store, &self.paging.holds, has_time);
        self.show_counts(&live);
        result.map(|()| live.retention.has_work(&self.paging.holds))
    }

    /// Reverts the access settings that were published for a failed write. If the store is unreadable, the next chunk
    /// reverts them.
    fn show_stored_access(&self) {
        if let Ok(stored) = Tables::load(&Present(&*self.store)) {
            stored.access.show(&self.access);
        }
    }

    /// Updates the leader's lease clock with the leases that were granted, renewed or removed.
    fn restart_leases(&self, tables: &mut Tables) {
        let restarted = tables.leases.take_restarted();
        if restarted.is_empty() {
            return;
        }
        let mut clock = self.clock();
        for id in restarted {
            clock.leases.restart(id, tables.leases.get(id));
        }
    }

    /// Replaces the state with the snapshot at `path`.
    fn install(&self, metadata: &SnapshotMetadata, path: &Path, is_durable: bool) -> Result<(), Error> {
        // A store may free its old contents first, so only an empty one is given a snapshot that has not been verified yet.
        let is_one_pass = !is_durable && self.book.now() == Bookkeeping::default();
        let checkpoint = path.parent().filter(|dir| path.ends_with(portable::SNAPSHOT_FILE) && checkpoint::is_in(dir));
        let verified =
            (!is_one_pass && checkpoint.is_none()).then(|| portable::Verified::open(metadata, path)).transpose()?;
        let mut live = write_lock(&self.applying);
        live.stale = true;
        self.app.interrupt_queries();
        self.paging.holds.interrupt();
        // Publish the snapshot's access settings before its keys become readable.
        let show = |access: &crate::access::Access| access.show(&self.access);
        let install = || match (verified, checkpoint) {
            (Some(verified), _) => {
                show(&verified.access);
                verified.install(&*self.store, live.cluster, is_durable)
            }
            (None, Some(dir)) => checkpoint::install(metadata, dir, &*self.store, live.cluster, show),
            (None, None) => portable::load(metadata, path, &*self.store, live.cluster, show),
        };
        let book = self.book.change(install).inspect_err(|_| self.show_stored_access())?;
        self.replaced(&mut live, book)?;
        self.watches.restore(&snapshot_history::load(path), &book);
        Ok(())
    }

    /// Reloads the in-memory state after the store's contents have been replaced.
    fn replaced(&self, live: &mut Live, book: Bookkeeping) -> Result<()> {
        (live.stale, live.is_labelled) = (true, false);
        live.saved_history.clear();
        lock(&self.unreported).clear();
        self.clock().leases.end();
        self.watches.reset(book.revision);
        live.tables = Tables::load(&Present(&*self.store))?;
        live.tables.access.show(&self.access);
        self.paging.clear();
        if let Some(size) = &self.records_size {
            *lock(size) = RecordsSize::unknown(&book);
        }
        live.retention = Retention::new(live.tables.settings.history, book.revision, &self.paging.holds);
        self.show_counts(live);
        live.stale = false;
        Ok(())
    }

    fn show_counts(&self, Live { tables, retention, .. }: &Live) {
        self.history_bytes.store(retention.bytes(), Ordering::Relaxed);
        self.app.publish(tables.app.as_ref());
        self.leases_count.store(tables.leases.len() as u64, Ordering::Relaxed);
        self.sessions_count.store(tables.sessions.len() as u64, Ordering::Relaxed);
        self.awaits_jump.store(tables.settings.awaits_jump(), Ordering::Release);
    }

    /// Saves the watch history in the store, with the state that it leads up to. Errors are ignored: at worst, watchers
    /// find after a restart that past changes are no longer available.
    fn save_history(&self) {
        let mut live = write_lock(&self.applying);
        if live.stale || !live.saved_history.is_empty() {
            return;
        }
        let mut batch = WriteBatch::new();
        let mut keys = Vec::new();
        for (number, record) in (0..).zip(self.watches.saved(self.last_applied())) {
            if record.len() > self.store.store_limits().value_bytes() {
                return;
            }
            keys.push(history_key(number));
            batch.put(history_key(number), record);
        }
        if !keys.is_empty() && self.store.write(batch).is_ok() {
            live.saved_history = keys;
        }
    }

    /// Evaluates a query, and returns the result with the last applied entry that it reflects.
    fn answer_now(&self, query: &KvQuery) -> Result<(KvAnswer, LogId)> {
        if let KvQuery::Get { key } = query {
            return self.get_record(key);
        }
        let handler = self.handler.as_deref();
        if let Some(answer) = app::answer_without_state(query, handler, || self.app.active_version()) {
            return Ok((answer, self.last_applied()));
        }
        let _page = match query {
            KvQuery::Range(range) if self.paging.may_hold(range) => {
                let revision = if range.revision == 0 { self.book.now().revision } else { range.revision };
                Some(self.paging.holds.begin_page(revision))
            }
            _ => None,
        };
        let mut found = None;
        self.store.with_view(&mut |view| {
            let book = Bookkeeping::load(view)?;
            let answer = match query {
                KvQuery::App { app, query } => app::answer(view, book.revision, handler, app, Some(query)),
                KvQuery::AppStatus { app } => app::answer(view, book.revision, handler, app, None),
                _ => answer(view, &book, query, &self.paging),
            };
            found = Some((answer?, book.last_applied));
            Ok(())
        })?;
        let (mut answer, last_applied) = found.ok_or_else(view_not_run)?;
        if let KvAnswer::Lease { lease: Some(lease), .. } = &mut answer
            && let Some(remaining_ms) = self.clock().leases.remaining_ms(lease.id)
        {
            lease.remaining_ms = remaining_ms;
        }
        Ok((answer, last_applied))
    }

    /// The fast path for the most common query. It avoids a view, because an in-memory store copies on write while one is open.
    fn get_record(&self, key: &Bytes) -> Result<(KvAnswer, LogId)> {
        check_key(key).map_err(|reject| Error::invalid(reject.to_string()))?;
        if let Some((record, book)) = self.book.read_with(|| with_store_key(key, |key| self.store.get(key)))? {
            return answer_get(key, record, &book);
        }
        // A write is in progress, so read the bookkeeping and the record in one atomic call.
        let found = self.store.get_many(&[Bytes::from_static(BOOKKEEPING_KEY), store_key(key)])?;
        let Ok([book, record]) = <[_; 2]>::try_from(found) else {
            return Err(Error::backend("KvStore::get_many did not return exactly two results for two keys"));
        };
        answer_get(key, record, &Bookkeeping::of(book)?)
    }

    fn clock(&self) -> MutexGuard<'_, Clock> {
        lock(&self.clock)
    }
}

#[async_trait]
impl StateMachine for KvStateMachine {
    fn start(&self) -> Result<(), Error> {
        if let Some(handler) = &self.handler {
            check_app_name(handler.name()).map_err(|why| Error::invalid(why.to_string()))?;
            if handler.version() == 0 {
                return Err(Error::invalid("the application's version is 0; versions count from 1"));
            }
            if handler.oldest_version() > handler.version() {
                return Err(Error::invalid("the application's oldest supported version is above its version"));
            }
        }
        // Offline tools apply effects without the application's code. A node checks for it in `Runtime::serve`.
        if let Some(installed) = &read_lock(&self.applying).tables.app
            && (self.handler.is_some() || !installed.is_on_leader())
        {
            app::require(self.handler.as_deref(), &installed.name, installed.version)?;
        }
        self.running.store(true, Ordering::Release);
        Ok(())
    }

    fn stop(&self) -> Result<(), Error> {
        self.running.store(false, Ordering::Release);
        self.watches.stop();
        Ok(())
    }

    fn is_running(&self) -> bool {
        self.running.load(Ordering::Acquire)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.get_bytes(key)?.map(Vec::from))
    }

    fn get_bytes(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let stored = with_store_key(key, |store_key| self.store.get(store_key))?;
        Ok(stored.map(Record::decode).transpose()?.map(Record::into_value))
    }

    async fn apply_chunk(&self, chunk: Vec<Entry>) -> Result<(), Error> {
        let mut applied = self.apply_part(&chunk)?.len();
        while applied < chunk.len() {
            applied += self.apply_part(&chunk[applied..])?.len();
        }
        Ok(())
    }

    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>, Error> {
        let mut results = self.apply_part(&chunk)?;
        for earlier in std::mem::take(&mut *lock(&self.unreported)) {
            if let Ok(place) = results.binary_search_by_key(&earlier.index, |result| result.index) {
                results[place] = earlier;
            }
        }
        while results.len() < chunk.len() {
            match self.apply_part(&chunk[results.len()..]) {
                Ok(part) => results.extend(part),
                Err(error) => {
                    *lock(&self.unreported) = results;
                    return Err(error);
                }
            }
        }
        Ok(results)
    }

    fn built_in(&self) -> Option<&dyn Any> {
        Some(self)
    }

    fn never_waits(&self) -> bool {
        self.store.never_waits()
    }

    fn recorded_cluster(&self) -> Result<Option<u128>, Error> {
        cluster_label::load(&Present(&*self.store))
    }

    fn set_cluster(&self, cluster: u128) {
        let mut live = write_lock(&self.applying);
        if live.cluster.replace(cluster) != Some(cluster) {
            live.is_labelled = false;
        }
    }

    fn is_key_value(&self) -> bool {
        true
    }

    fn app_runtime(&self) -> Option<Arc<dyn Any + Send + Sync>> {
        Some(Arc::new(self.app.runtime(self.handler.clone())))
    }

    fn check_command(&self, command: &[u8]) -> Result<(), Error> {
        // A put, the most common command, is validated in place. Any other command is copied once to be decoded.
        if EncodedPut::of(command).is_some() {
            return Ok(());
        }
        // The node calls this only through a wrapper that does not forward `is_key_value`, and it neither validates nor
        // stamps the application commands of such a state machine.
        if KvRequest::is_for_app(command) {
            return Err(Error::unsupported(
                "a state machine that wraps the key-value store must implement StateMachine::wrapped to run an application",
            ));
        }
        KvRequest::decode_bytes(Bytes::copy_from_slice(command)).map(drop)
    }

    fn read_at(&self, query: Bytes) -> Result<(Bytes, LogId), Error> {
        // A malformed query is the caller's error. `Corrupt` would tell the engine that this replica's data is damaged.
        let query = KvQuery::decode_bytes(query).map_err(|error| match error {
            Error::Corrupt { place, .. } => Error::invalid(format!("malformed query: {place}")),
            other => other,
        })?;
        let (answer, last_applied) = self.answer_now(&query)?;
        Ok((answer.encode(), last_applied))
    }

    fn answer(&self, query: &KvQuery) -> Result<Option<(KvAnswer, LogId)>, Error> {
        self.answer_now(query).map(Some)
    }

    fn len(&self) -> usize {
        usize::try_from(self.book.now().keys).unwrap_or(usize::MAX)
    }

    fn last_applied(&self) -> LogId {
        self.book.now().last_applied
    }

    fn snapshot_metadata(&self) -> Option<SnapshotMetadata> {
        None
    }

    async fn generate_snapshot_data(&self, dir: PathBuf, last_included: LogId) -> Result<SnapshotChecksum, Error> {
        let mut written = None;
        self.store.with_view(&mut |view| {
            let book = Bookkeeping::load(view)?;
            if book.last_applied != last_included {
                return Err(Error::invalid(format!(
                    "cannot create a snapshot at entry {last_included}: the last applied entry is {}",
                    book.last_applied
                )));
            }
            written = Some(portable::write(view, &book, &dir, self.compression)?);
            Ok(())
        })?;
        if let Some(history) = self.watches.for_snapshot() {
            snapshot_history::save(&dir, history, last_included);
        }
        written.ok_or_else(view_not_run)
    }

    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<(), Error> {
        self.install(metadata, &path, true)
    }

    async fn reload_snapshot(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<(), Error> {
        self.install(metadata, &path, false)
    }

    fn begin_snapshot(&self) -> Result<Option<Box<dyn SnapshotView>>, Error> {
        portable::begin(self.store.clone(), self.compression, self.watches.for_snapshot())
    }

    fn begin_digest(&self) -> Result<Option<Box<dyn DigestView>>, Error> {
        digest::begin(self.store.clone(), Arc::clone(&self.undo.is_full)).map(Some)
    }

    fn save_checkpoint(&self, dir: &Path) -> Result<SnapshotChecksum, Error> {
        {
            // Released versions cannot install a checkpoint with stubs.
            let _only_writer = write_lock(&self.applying);
            self.store.settle()?;
        }
        let _no_writer = read_lock(&self.applying);
        checkpoint::save(&*self.store, dir)
    }

    fn store_metrics(&self) -> Vec<d_engine_core::StoreMetric> {
        self.store.store_metrics()
    }

    fn flush(&self) -> Result<(), Error> {
        // Some released versions cannot open a store with pending deletions or staged values. Only a shortage leaves deletions pending.
        while self.sweep(&|| true)? {}
        self.save_history();
        self.save_records_size();
        self.store.flush()
    }

    fn release_space(&self) -> Result<(), Error> {
        self.watches.release_large();
        self.store.flush()
    }

    fn reclaim_space(&self, is_cancelled: &dyn Fn() -> bool) -> Result<(), Error> {
        self.data_bytes().map_or(Ok(()), |bytes| self.store.reclaim_space(bytes, is_cancelled))
    }

    fn scrub(&self, scrubber: &mut dyn d_engine_core::Scrubber) -> Result<(), Error> {
        self.store.scrub(scrubber)
    }

    async fn reset(&self) -> Result<(), Error> {
        let mut live = write_lock(&self.applying);
        self.paging.holds.interrupt();
        self.app.interrupt_queries();
        let emptied = || self.store.replace_all(&mut std::iter::empty()).map(|()| Bookkeeping::default());
        let book = self.book.change(emptied)?;
        self.replaced(&mut live, book)
    }

    fn leadership(&self, leads: bool, now: Duration) {
        self.work_in_background();
        let live = read_lock(&self.applying);
        let mut clock = self.clock();
        match (leads, clock.leases.leads()) {
            // Stale tables could give a lease the wrong expiry time, so wait until the next chunk reloads them.
            (true, false) if !live.stale => clock.leases.begin(now, live.tables.leases.iter()),
            (false, true) => {
                clock.leases.end();
                clock.sessions = IdleClock::default();
            }
            _ => {}
        }
        let (kept, holds) = (live.retention.kept(), &self.paging.holds);
        holds.expire(now, kept.map_or(0, |kept| kept.compacted));
        let excess = live.retention.enforce(self.history_bytes_max.load(Ordering::Relaxed), holds);
        // Without the recorded ages, history is only kept for longer.
        let ages = || self.store.get(&advertised_key(AGES_NODE)).ok().flatten();
        clock.history.tick(now, kept, self.book.now().revision, excess, ages);
        let since = now.saturating_sub(clock.progress_sent_at);
        if since >= PROGRESS_INTERVAL || since >= BUSY_PROGRESS_INTERVAL && self.watches.has_moved_on() {
            clock.progress_sent_at = now;
            self.watches.send_progress();
        }
    }

    fn due(&self, now: Duration) -> Vec<Bytes> {
        let live = read_lock(&self.applying);
        let shortage = &self.store.shortage;
        let keys_min = if shortage.is_active() && live.retention.kept().is_some() { SHORT_LEASE_KEYS_MIN } else { 0 };
        let keys_of = |id: u64| live.tables.leases.get(id).map_or(0, |lease| lease.keys.max(keys_min));
        let mut clock = self.clock();
        let history = clock.history.due(now);
        let kept = self.handler.as_ref().map(|handler| handler.retention());
        // Like the history, results get only the room that the quota leaves.
        let (room, at) = (self.history_bytes_max.load(Ordering::Relaxed), (now, self.book.now().last_applied.index));
        let closed = kept.map_or_else(Vec::new, |it| {
            clock.sessions.due(at, &live.tables.sessions, it.results, it.result_bytes.min(room))
        });
        // A late expiry is safe, whereas one that fills the disk would block the compaction that follows it in the log.
        let leases = if shortage.needs_compaction() { Vec::new() } else { clock.leases.due(now, &keys_of) };
        leases.iter().chain(&history).chain(&closed).map(KvCommand::encode).collect()
    }

    fn limit_history(&self, bytes: u64) {
        self.history_bytes_max.store(bytes, Ordering::Relaxed);
    }

    fn limit_history_copies(&self, bytes: Option<u64>) {
        // A store in memory moves a record without using the disk.
        self.store.shortage.limit_copies(bytes.filter(|_| self.records_size.is_some()));
    }

    fn access_control(&self) -> Option<Arc<AccessControl>> {
        Some(Arc::clone(&self.access))
    }

    fn store_limits(&self) -> d_engine_core::StoreLimits {
        self.store.store_limits()
    }

    fn key_value_counts(&self) -> Option<KeyValueCounts> {
        let book = self.book.now();
        let mut counts = KeyValueCounts::default();
        (counts.keys, counts.revision) = (book.keys, book.revision);
        counts.leases = self.leases_count.load(Ordering::Relaxed);
        counts.sessions = self.sessions_count.load(Ordering::Relaxed);
        counts.history_bytes = self.history_bytes.load(Ordering::Relaxed);
        counts.awaits_jump = self.awaits_jump.load(Ordering::Acquire);
        counts.has_background_work = self.has_background_work.load(Ordering::Relaxed);
        counts.needs_compaction = self.store.shortage.needs_compaction();
        counts.watchers = self.watches.count();
        counts.memory_bytes = self.store.memory_bytes();
        counts.data_bytes = self.data_bytes();
        Some(counts)
    }

    fn watch(&self, request: Bytes, sink: Box<dyn WatchSink>) -> Result<(), Error> {
        let watch = KvWatch::decode_bytes(request).map_err(|error| match error {
            Error::Corrupt { place, .. } => Error::invalid(format!("malformed watch request: {place}")),
            other => other,
        })?;
        self.watches.watch(watch, sink, self.store.never_waits())
    }

    fn end_watches(&self) {
        self.watches.end_all();
    }
}

impl fmt::Debug for KvStateMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KvStateMachine").field("book", &self.book.now()).finish_non_exhaustive()
    }
}

fn answer_get(key: &Bytes, record: Option<Bytes>, book: &Bookkeeping) -> Result<(KvAnswer, LogId)> {
    let record = record.map(Record::decode).transpose()?.map(|record| record.with_key(key.clone()));
    Ok((KvAnswer::Get { record, revision: book.revision }, book.last_applied))
}

/// Returns the keys and the records of the saved watch history.
fn load_history(view: &dyn KvView) -> Result<(Vec<Bytes>, Vec<Bytes>)> {
    let mut scan = Scan::new(view, StoreRange::history(), Direction::Forward, usize::MAX);
    let (mut keys, mut records) = (Vec::new(), Vec::new());
    while let Some((key, record)) = scan.next_pair()? {
        keys.push(key);
        records.push(record);
    }
    Ok((keys, records))
}

fn view_not_run() -> Error {
    Error::backend("KvStore::with_view returned true without calling its closure")
}
