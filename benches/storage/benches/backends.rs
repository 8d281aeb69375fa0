//! One set of cases for the log and the data of every backend, opened as a node opens them.
//!
//! Run `cargo xtask bench storage` on an idle machine; an argument such as `redb/` or `/data/get` selects cases. Files go to
//! `D_ENGINE_BENCH_DIR`, or else to the temporary directory.

#![allow(missing_docs, reason = "criterion makes the functions")]
#![allow(clippy::unwrap_used, reason = "a benchmark")]

use std::cell::LazyCell;
use std::path::{Path, PathBuf};
use std::time::Duration;

use criterion::BatchSize::PerIteration;
use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use d_engine_core::{
    Backend, BackendOptions, Bytes, Direction, Entry, EntryKind, HardState, KeyRange, KvStore, LogId, LogStore,
    MetaStore, StorageEngine, WriteBatch,
};
use fastrand::Rng;

const VALUE_BYTES: usize = 256;
const KEYS: u64 = 100_000;
/// The log is purged at this length, as on a node that takes snapshots.
const ENTRIES: u64 = 100_000;
const BATCH: u64 = 100;

type Group<'a> = BenchmarkGroup<'a, WallTime>;

fn backends(c: &mut Criterion) {
    cases::<d_engine_mem::Memory>(c);
    cases::<d_engine_file::Files>(c);
    cases::<d_engine_redb::Redb>(c);
    cases::<d_engine_sled::Sled>(c);
    #[cfg(feature = "rocksdb")]
    cases::<d_engine_rocksdb::RocksDb>(c);
}

fn cases<B: Backend>(c: &mut Criterion) {
    let parent = std::env::var_os("D_ENGINE_BENCH_DIR").map_or_else(std::env::temp_dir, PathBuf::from);
    let dir = tempfile::tempdir_in(parent).unwrap();
    let mut group = c.benchmark_group(B::NAME);
    group.sample_size(10).sampling_mode(SamplingMode::Flat).warm_up_time(Duration::from_secs(1));
    log::<B>(&mut group, &dir.path().join("log"));
    data::<B>(&mut group, &dir.path().join("kv"));
    group.finish();
}

fn log<B: Backend>(group: &mut Group<'_>, dir: &Path) {
    let engine = B::open_log(dir, &BackendOptions::default()).unwrap();
    let (log, meta) = (engine.log_store(), engine.meta_store());
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let next = |count| {
        let entry = |index| Entry::new(index, 1, EntryKind::Command, value(index));
        (log.last_index() + 1..=log.last_index() + count).map(entry).collect::<Vec<_>>()
    };
    let append = |entries| {
        runtime.block_on(log.persist_entries(entries)).unwrap();
        runtime.block_on(log.flush()).unwrap();
    };
    let purge = |count| runtime.block_on(log.purge(LogId::new(1, log.purged().index + count))).unwrap();
    let is_full = || log.last_index() - log.purged().index >= ENTRIES;
    let fill = || {
        while !is_full() {
            append(next(1000));
        }
    };

    for count in [1, 10, 100, 1000] {
        let prepare = || {
            if is_full() {
                purge(ENTRIES / 2);
            }
            next(count)
        };
        group.throughput(Throughput::Elements(count));
        group
            .bench_function(format!("log/append and flush {count}"), |b| b.iter_batched(prepare, append, PerIteration));
    }
    let mut rng = Rng::with_seed(1);
    group.throughput(Throughput::Elements(BATCH)).bench_function("log/read 100", |b| {
        fill();
        b.iter(|| {
            let first = log.purged().index + rng.u64(1..ENTRIES - BATCH);
            runtime.block_on(log.get_entries(first..=first + BATCH - 1)).unwrap()
        });
    });
    group.throughput(Throughput::Elements(ENTRIES / 2));
    group.bench_function("log/purge half", |b| b.iter_batched(fill, |()| purge(ENTRIES / 2), PerIteration));
    let mut term = 0;
    group.throughput(Throughput::Elements(1)).bench_function("log/save a vote", |b| {
        b.iter(|| {
            term += 1;
            meta.save_hard_state(&HardState::new(term, Some(1), None)).unwrap();
        });
    });
}

fn data<B: Backend>(group: &mut Group<'_>, dir: &Path) {
    let fill = |store: &B::Data| store.replace_all(&mut (0..KEYS).map(|n| Ok((key(n), value(n))))).unwrap();
    // Filled only if one of its cases is selected.
    let store = LazyCell::new(|| B::open_data(dir, &BackendOptions::default()).inspect(fill).unwrap());
    let mut rng = Rng::with_seed(1);
    let mut case = |name: &str, elements, work: &dyn Fn(&B::Data, &mut Rng)| {
        group.throughput(Throughput::Elements(elements)).bench_function(format!("data/{name}"), |b| {
            let store = &*store;
            b.iter(|| work(store, &mut rng));
        });
    };
    let write = |store: &B::Data, rng: &mut Rng| {
        let mut batch = WriteBatch::new();
        (0..BATCH).for_each(|_| batch.put(key(rng.u64(..KEYS)), value(rng.u64(..))));
        store.write(batch).unwrap();
    };
    case("get", 1, &|store, rng| assert!(store.get(&key(rng.u64(..KEYS))).unwrap().is_some()));
    case("scan 100", BATCH, &|store, rng| {
        let found = store.scan(KeyRange::from(&key(rng.u64(..KEYS - BATCH))), BATCH as usize, Direction::Forward);
        assert_eq!(found.unwrap().len() as u64, BATCH);
    });
    case("write 100", BATCH, &write);
    case("write 100 and flush", BATCH, &|store, rng| {
        write(store, rng);
        store.flush().unwrap();
    });
    case("replace all", KEYS, &|store, _| fill(store));
}

fn key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// Incompressible bytes.
fn value(seed: u64) -> Bytes {
    let mut bytes = vec![0; VALUE_BYTES];
    Rng::with_seed(seed).fill(&mut bytes);
    bytes.into()
}

criterion_group!(benches, backends);
criterion_main!(benches);
