//! The state machine's data in RocksDB: one directory per generation of the data, and a file that names the current one.
//!
//! There is no write-ahead log, because the Raft log has that role. RocksDB flushes its memtables in batch order, so a
//! crash leaves the state after a prefix of the batches, and the node replays the rest from the Raft log.

mod checkpoints;
mod reserve;

use std::fs;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use bytes::Bytes;
use d_engine_core::sync::{lock, read_lock, write_lock};
use d_engine_core::{
    BackendOptions, Checkpoints, Direction, Error, KeyRange, KvStore, KvView, Result, Scrubber, StoreMetric,
    WriteBatch, WriteOp, checksum,
};
use rocksdb::properties::BACKGROUND_ERRORS;
use rocksdb::{Options, WriteOptions};

use crate::directory::{Content, Directory, replace_file, sync_dir};
use crate::error::{Failures, unchanged};
use crate::flush::flush_memtables;
use crate::generation::{self, Generation};
use crate::options::{self, RocksKvOptions};
use crate::reclaim;
use crate::stalls::StallLimits;
use crate::view::View;

const GENERATION: &str = "GENERATION";
const FIRST: u64 = 1;

/// A key-value store on RocksDB, for data that may be larger than memory.
///
/// [`write`](KvStore::write) reaches memory, and files once 32 MiB have come together; [`flush`](KvStore::flush) writes
/// what is in memory to files and syncs them. [`replace_all`](KvStore::replace_all) writes sorted files into a new
/// directory, has RocksDB take them in as they are, and then names that directory the one that counts, in one durable
/// step; views of the old content keep it until they end. Dropping the store flushes it as well as it can.
#[derive(Debug)]
pub struct RocksKvStore {
    // Before the directory: it must be closed while the directory is locked.
    current: RwLock<Arc<Generation>>,
    options: DataOptions,
    /// The size of a full memtable.
    write_buffer_bytes: u64,
    stall_limits: StallLimits,
    writer: Mutex<()>,
    /// Held during a flush, so that every caller that waits for it gets its error.
    flushing: Mutex<()>,
    failures: Failures,
    directory: Directory,
}

struct DataOptions(Options);

impl std::fmt::Debug for DataOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DataOptions").finish_non_exhaustive()
    }
}

impl RocksKvStore {
    /// Opens the store in `dir`, which is made if needed. What an interrupted `replace_all` left is removed.
    ///
    /// # Errors
    /// `Locked` if it is open already; `Corrupt` for damage, which is left as it is; `Unsupported` for another format or
    /// a log's directory; `Io` if the directory cannot be made, read or written.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self> {
        Self::open_with(dir, &RocksKvOptions::default())
    }

    /// [`RocksKvStore::open`] with other sizes.
    ///
    /// # Errors
    /// As [`RocksKvStore::open`].
    pub fn open_with(dir: impl AsRef<Path>, options: &RocksKvOptions) -> Result<Self> {
        Self::open_tuned(dir.as_ref(), options.cache_bytes, &BackendOptions::default())
    }

    pub(crate) fn open_tuned(dir: &Path, cache_bytes: usize, given: &BackendOptions) -> Result<Self> {
        let options = options::data(cache_bytes, given)?;
        let write_buffer_bytes = given.size(crate::tuning::WRITE_BUFFER_SIZE)?.unwrap_or(options::WRITE_BUFFER as u64);
        Directory::open(dir, Content::Data, |directory| {
            Self::open_in(directory, options, write_buffer_bytes, StallLimits::of(given))
        })
    }

    fn open_in(
        directory: Directory,
        options: Options,
        write_buffer_bytes: u64,
        stall_limits: StallLimits,
    ) -> Result<Self> {
        let dir = directory.path();
        let is_new = directory.is_new();
        let number = if is_new { first_generation(dir)? } else { read_pointer(dir)? };
        if !is_new {
            generation::remove_others(dir, number)?;
        }
        let generation = Generation::open(dir, number, is_new, &options)?;
        if is_new {
            if !generation.is_empty() {
                return Err(unlabelled(dir));
            }
            write_pointer(dir, FIRST)?;
        }
        directory.label(Content::Data)?;
        Ok(Self {
            current: RwLock::new(Arc::new(generation)),
            options: DataOptions(options),
            write_buffer_bytes,
            stall_limits,
            writer: Mutex::new(()),
            flushing: Mutex::new(()),
            failures: Failures::of(directory.opened()),
            directory,
        })
    }

    fn current(&self) -> Arc<Generation> {
        Arc::clone(&read_lock(&self.current))
    }

    fn lock_writer(&self) -> Result<MutexGuard<'_, ()>> {
        let writer = self.writer.lock().map_err(|_| Error::Poisoned { why: "a write to the store panicked".into() })?;
        self.failures.check()?;
        Ok(writer)
    }

    /// Durably replaces the current generation, `old`. The caller holds the writer's lock.
    fn replace(&self, old: &Generation, build: impl FnOnce() -> Result<Generation>) -> Result<()> {
        let opened = self.directory.opened();
        let next = opened.within(|_| build()).map_err(unchanged)?;
        if let Err(error) = replace_file(self.directory.path(), GENERATION, pointer(next.number()).as_bytes()) {
            next.retire();
            return Err(opened.explain(error));
        }
        // After an error, either generation may be the current one after a crash.
        self.directory.sync().map_err(|error| self.failures.poison(error))?;
        *write_lock(&self.current) = Arc::new(next);
        old.retire();
        Ok(())
    }

    /// Continues in a new instance of RocksDB if a compaction has failed. Once one has filled the disk, an instance skips all those
    /// whose input exceeds the free space, even if that input has been deleted (`sst_file_manager_impl.cc`).
    fn resume_compactions(&self) -> Result<()> {
        // Dropped after the lock, because closing it can take a second.
        let old = self.current();
        if self.property(old.db(), BACKGROUND_ERRORS)? == 0 {
            return Ok(());
        }
        let _writer = self.lock_writer()?;
        if self.current().number() != old.number() {
            return Ok(());
        }
        self.adjust_stalls(&old, 0)?;
        // This reports any failure that has stopped RocksDB.
        flush_memtables(old.db(), &self.failures, "flushing the memtables")?;
        self.replace(&old, || old.link_next(self.directory.path(), &self.options.0))
    }

    /// Calls `f` with a view of the current generation.
    fn look<T>(&self, f: impl FnOnce(View<'_>) -> Result<T>) -> Result<T> {
        let generation = self.current();
        f(View::of(generation.db(), &generation.gaps, &self.failures))
    }
}

impl KvStore for RocksKvStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let generation = self.current();
        let found = self.failures.read("reading a key", generation.db().get_pinned(key))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        let found = self.current().db().snapshot().multi_get(keys);
        let values = found.into_iter().map(|found| found.map(|value| value.map(Bytes::from)));
        self.failures.read("reading keys", values.collect::<Result<Vec<_>, _>>())
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.look(|view| view.scan(range, limit, direction))
    }

    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.look(|view| view.scan_within(range, limit, bytes, direction))
    }

    fn has_durable_state(&self) -> bool {
        true
    }

    fn checkpoints(&self) -> Option<&dyn Checkpoints> {
        Some(self)
    }

    fn store_metrics(&self) -> Vec<StoreMetric> {
        crate::metrics::collect(self.current().db(), &self.options.0)
    }

    fn write(&self, mut batch: WriteBatch) -> Result<(), Error> {
        // The memtable searches from its previous insertion. The sort is stable, so the last write to a key still wins.
        batch.ops.sort_by(
            |(WriteOp::Put(one, _) | WriteOp::Delete(one)), (WriteOp::Put(other, _) | WriteOp::Delete(other))| {
                one.cmp(other)
            },
        );
        let doing = "writing";
        let _writer = self.lock_writer()?;
        let mut steps = rocksdb::WriteBatch::default();
        let generation = self.current();
        let sequence = generation.db().latest_sequence_number();
        for op in &batch.ops {
            match op {
                WriteOp::Put(key, value) => {
                    lock(&generation.gaps).note_put(key, sequence);
                    steps.put(key, value);
                }
                WriteOp::Delete(key) => steps.delete(key),
            }
        }
        self.directory.check_files(doing)?;
        let bytes = steps.size_in_bytes() as u64;
        self.admit(&generation, doing, bytes)?;
        lock(&generation.partitioning).prepare_write(generation.db(), &self.failures, bytes)?;
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.failures.accepted(doing, generation.db().write_opt(steps, &options))
    }

    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes), Error>>) -> Result<(), Error> {
        let _writer = self.lock_writer()?;
        let old = self.current();
        self.replace(&old, || Generation::build(&self.directory, old.number() + 1, sorted, &self.options.0))
    }

    fn flush(&self) -> Result<(), Error> {
        let _flushing = lock(&self.flushing);
        self.failures.check()?;
        let generation = self.current();
        let doing = "flushing the memtables";
        self.admit_flush(&generation, doing)?;
        self.directory.check_files(doing)?;
        flush_memtables(generation.db(), &self.failures, doing)?;
        generation.note_synced();
        Ok(())
    }

    fn with_view(&self, f: &mut dyn FnMut(&dyn KvView) -> Result<(), Error>) -> Result<bool, Error> {
        self.look(|view| f(&view)).map(|()| true)
    }

    /// Compacts the table files, one key range at a time.
    fn reclaim_space(&self, live_bytes: u64, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        let check_room = |doing: &str, bytes: u64| {
            let generation = self.current();
            self.adjust_stalls(&generation, 0)?;
            self.admit_reclaim(generation.db(), doing, bytes).and_then(|()| self.directory.check_files(doing))
        };
        if is_cancelled() || !reclaim::is_worthwhile(self.current().db(), &self.failures, live_bytes)? {
            return Ok(());
        }
        reclaim::check_fits(&check_room, live_bytes)?;
        self.resume_compactions()?;
        let generation = self.current();
        let must_stop = || is_cancelled() || self.current().number() != generation.number();
        reclaim::compact(generation.db(), &check_room, &self.failures, live_bytes, &must_stop)?;
        // RocksDB reports a failed compaction only to the next write or flush.
        self.flush()
    }

    fn reclaim_limit(&self, free_bytes: u64) -> Option<u64> {
        let generation = self.current();
        let room_bytes = free_bytes.saturating_sub(self.kept_free(generation.db()).ok()?);
        reclaim::limit(generation.db(), &self.failures, room_bytes)
    }

    /// Verifies the manifest and the table files, bypassing RocksDB's block cache.
    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<(), Error> {
        let mut from = Some(Vec::new());
        while let Some(start) = from {
            let generation = self.current();
            let path = generation::path(self.directory.path(), generation.number());
            from = crate::scrub::read_slice(generation.db(), &path, &start, &self.failures, scrubber)?;
        }
        Ok(())
    }
}

impl Drop for RocksKvStore {
    fn drop(&mut self) {
        // No caller is left to return an error to. The Raft log has what the files lack.
        let _ = self.flush();
    }
}

/// The generation that an open without a label begins, or goes on beginning: before the label there is no other one.
fn first_generation(dir: &Path) -> Result<u64> {
    let is_labelless = match read_pointer(dir) {
        Ok(number) => number == FIRST,
        Err(_) => !dir.join(GENERATION).exists(),
    };
    if is_labelless && !generation::has_others(dir, FIRST)? { Ok(FIRST) } else { Err(unlabelled(dir)) }
}

fn unlabelled(dir: &Path) -> Error {
    Error::corrupt(format!("{} contains data, but its FORMAT file is missing; no files were changed", dir.display()))
}

/// The number of the generation that counts.
fn read_pointer(dir: &Path) -> Result<u64> {
    let path = dir.join(GENERATION);
    let found = fs::read(&path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Error::corrupt(format!("{} is missing", path.display())),
        _ => Error::io(format!("reading {}", path.display()), error),
    })?;
    let number = found.get(..16).and_then(|digits| u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok());
    match number.filter(|number| pointer(*number).as_bytes() == found) {
        Some(number) => Ok(number),
        None => Err(Error::corrupt(format!("{}: checksum mismatch", path.display()))),
    }
}

/// Names the generation that counts, durably and in one step.
fn write_pointer(dir: &Path, number: u64) -> Result<()> {
    replace_file(dir, GENERATION, pointer(number).as_bytes())?;
    sync_dir(dir)
}

fn pointer(number: u64) -> String {
    let number = format!("{number:016x}");
    let sum = checksum(&[number.as_bytes()]);
    format!("{number} {sum:08x}\n")
}
