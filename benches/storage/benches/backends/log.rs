//! The methods of `LogStore` and `MetaStore`.

use std::cell::LazyCell;
use std::hint::black_box;
use std::path::Path;
use std::sync::Arc;

use criterion::BatchSize::PerIteration;
use criterion::{Criterion, Throughput};
use d_engine_core::{Entry, EntryKind, HardState, LogId, LogStore, MetaStore, StorageEngine};
use fastrand::Rng;
use tokio::runtime::Runtime;

use crate::page_cache::{CAN_EVICT, evict};
use crate::support::{Group, new_group, temp_dir, value};

/// The length of a full log.
const ENTRIES: u64 = 100_000;
/// Entries per call of `persist_entries`.
const BATCH: u64 = 100;
/// Entries that one call reads, purges or truncates.
const SPAN: u64 = 10_000;

pub(crate) fn cases<E: StorageEngine>(criterion: &mut Criterion, name: &str, open: impl Fn(&Path) -> E) {
    let mut group = new_group(criterion, format!("{name}/log"));
    let dir = temp_dir();
    let engine = open(dir.path());
    let log = Log::of(&engine);
    appends(&mut group, &log);
    cached_reads(&mut group, &log);
    removals(&mut group, &log);
    votes(&mut group, &*engine.meta_store());
    if CAN_EVICT && !engine.is_volatile() {
        disk_reads(&mut group, open);
    }
    group.finish();
}

fn appends(group: &mut Group<'_>, log: &Log) {
    group.throughput(Throughput::Elements(ENTRIES)).bench_function("persist_entries", |b| {
        let prepare = || {
            log.reset();
            log.next_batches(ENTRIES)
        };
        b.iter_batched(prepare, |batches| log.append(batches), PerIteration);
    });
    for count in [1, 10, 100, 1000] {
        group.throughput(Throughput::Elements(count)).bench_function(format!("append and flush {count}"), |b| {
            let prepare = || {
                log.purge_if_full();
                vec![log.next_entries(count)]
            };
            b.iter_batched(prepare, |batches| log.append(batches), PerIteration);
        });
    }
    group.throughput(Throughput::Elements(BATCH)).bench_function("flush of 100", |b| {
        let prepare = || {
            log.purge_if_full();
            log.persist(log.next_entries(BATCH));
        };
        b.iter_batched(prepare, |()| log.flush(), PerIteration);
    });
}

fn cached_reads(group: &mut Group<'_>, log: &Log) {
    let mut rng = Rng::with_seed(1);
    group.throughput(Throughput::Elements(1));
    group.bench_function("last_index", |b| b.iter(|| black_box(log).store.last_index()));
    group.bench_function("entry, cached", |b| {
        log.fill(ENTRIES);
        let purged = log.store.purged().index;
        b.iter(|| log.read_entry(purged + rng.u64(1..=ENTRIES)));
    });
    group.throughput(Throughput::Elements(SPAN)).bench_function("get_entries of 10,000, recent", |b| {
        let prepare = || {
            log.purge_if_full();
            let first = log.store.last_index() + 1;
            log.append(log.next_batches(SPAN));
            first
        };
        b.iter_batched(prepare, |first| log.read_span(first), PerIteration);
    });
}

fn removals(group: &mut Group<'_>, log: &Log) {
    group.throughput(Throughput::Elements(SPAN));
    group.bench_function("purge of 10,000", |b| {
        b.iter_batched(|| log.fill(ENTRIES), |()| log.purge(SPAN), PerIteration)
    });
    group.bench_function("truncate of 10,000", |b| {
        b.iter_batched(|| log.fill(ENTRIES), |()| log.truncate(SPAN), PerIteration)
    });
    group.throughput(Throughput::Elements(4 * SPAN));
    group.bench_function("reset of 40,000", |b| b.iter_batched(|| log.fill(4 * SPAN), |()| log.reset(), PerIteration));
}

fn votes(group: &mut Group<'_>, meta: &impl MetaStore) {
    let mut term = 0;
    group.throughput(Throughput::Elements(1)).bench_function("save a vote", |b| {
        b.iter(|| {
            term += 1;
            meta.save_hard_state(&HardState::new(term, Some(1), None)).unwrap();
        });
    });
}

/// Reads only old entries, because the file log caches its last 16 MiB when it opens.
fn disk_reads<E: StorageEngine>(group: &mut Group<'_>, open: impl Fn(&Path) -> E) {
    // Filled only if one of its cases is selected.
    let dir = LazyCell::new(|| {
        let dir = temp_dir();
        Log::of(&open(dir.path())).fill(ENTRIES);
        dir
    });
    let mut rng = Rng::with_seed(1);
    let mut case = |name: &str, elements: u64, read: fn(&Log, u64)| {
        group.throughput(Throughput::Elements(elements)).bench_function(name, |b| {
            // Reopening the log empties its own caches.
            let reopen = || {
                let engine = open(dir.path());
                evict(dir.path()).unwrap();
                (Log::of(&engine), engine)
            };
            b.iter_batched_ref(reopen, |(log, _)| read(log, rng.u64(1..3 * SPAN)), PerIteration);
        });
    };
    case("entry, from disk", 1, Log::read_entry);
    case("get_entries of 10,000, from disk", SPAN, Log::read_span);
    group.throughput(Throughput::Elements(ENTRIES)).bench_function("open", |b| {
        let path = dir.path();
        b.iter_batched(|| evict(path).unwrap(), |()| open(path), PerIteration);
    });
}

/// A log with blocking methods, which panic on any error.
struct Log {
    store: Arc<dyn LogStore>,
    runtime: Runtime,
}

impl Log {
    fn of(engine: &impl StorageEngine) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        Self { store: engine.log_store(), runtime }
    }

    fn length(&self) -> u64 {
        self.store.last_index() - self.store.purged().index
    }

    /// Appends entries until there are at least `length`.
    fn fill(&self, length: u64) {
        self.append(self.next_batches(length.saturating_sub(self.length())));
    }

    /// Bounds the log, as the snapshots of a node do.
    fn purge_if_full(&self) {
        if self.length() >= ENTRIES {
            self.purge(ENTRIES / 2);
        }
    }

    fn next_batches(&self, entries: u64) -> Vec<Vec<Entry>> {
        self.next_entries(entries).chunks(BATCH as usize).map(<[Entry]>::to_vec).collect()
    }

    fn next_entries(&self, count: u64) -> Vec<Entry> {
        let first = self.store.last_index() + 1;
        (first..first + count).map(|index| Entry::new(index, 1, EntryKind::Command, value(index))).collect()
    }

    /// Writes the batches, with one flush at the end.
    fn append(&self, batches: Vec<Vec<Entry>>) {
        for entries in batches {
            self.persist(entries);
        }
        self.flush();
    }

    fn persist(&self, entries: Vec<Entry>) {
        self.runtime.block_on(self.store.persist_entries(entries)).unwrap();
    }

    fn flush(&self) {
        self.runtime.block_on(self.store.flush()).unwrap();
    }

    fn read_entry(&self, index: u64) {
        assert!(self.runtime.block_on(self.store.entry(index)).unwrap().is_some());
    }

    fn read_span(&self, first: u64) {
        let last = first + SPAN - 1;
        assert_eq!(self.runtime.block_on(self.store.get_entries(first..=last)).unwrap().len() as u64, SPAN);
    }

    fn purge(&self, count: u64) {
        self.runtime.block_on(self.store.purge(LogId::new(1, self.store.purged().index + count))).unwrap();
    }

    fn truncate(&self, count: u64) {
        self.runtime.block_on(self.store.truncate(self.store.last_index() + 1 - count)).unwrap();
        self.flush();
    }

    fn reset(&self) {
        self.runtime.block_on(self.store.reset()).unwrap();
    }
}
