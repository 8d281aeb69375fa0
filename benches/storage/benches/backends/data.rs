//! The methods of `KvStore`.

use std::cell::LazyCell;
use std::path::Path;

use criterion::BatchSize::PerIteration;
use criterion::{Criterion, Throughput};
use d_engine_core::{Backend, BackendOptions, Bytes, Direction, KeyRange, KvStore, WriteBatch};
use fastrand::Rng;

use crate::page_cache::{CAN_EVICT, evict};
use crate::support::{Group, key, new_group, temp_dir, value};

const BATCH: u64 = 100;

pub(crate) fn cases<B: Backend>(criterion: &mut Criterion, keys: u64) {
    let mut group = new_group(criterion, format!("{}/data/{keys} keys", B::NAME));
    cached::<B>(&mut group, keys);
    if CAN_EVICT && !B::IS_VOLATILE {
        disk_reads::<B>(&mut group, keys);
    }
    group.finish();
}

fn cached<B: Backend>(group: &mut Group<'_>, keys: u64) {
    let dir = temp_dir();
    // Filled only if one of its cases is selected.
    let store = LazyCell::new(|| {
        let store = open::<B>(dir.path());
        fill(&store, keys);
        store
    });
    let mut rng = Rng::with_seed(1);
    let mut case = |name: &str, elements: u64, work: &dyn Fn(&B::Data, &mut Rng)| {
        group.throughput(Throughput::Elements(elements)).bench_function(name, |b| {
            let store = &*store;
            b.iter(|| work(store, &mut rng));
        });
    };
    let write = |store: &B::Data, rng: &mut Rng| {
        let mut batch = WriteBatch::new();
        (0..BATCH).for_each(|_| batch.put(key(rng.u64(..keys)), value(rng.u64(..))));
        store.write(batch).unwrap();
    };
    case("get", 1, &|store, rng| assert!(store.get(&key(rng.u64(..keys))).unwrap().is_some()));
    case("scan 100", BATCH, &|store, rng| {
        let found = store.scan(KeyRange::from(&key(rng.u64(..keys - BATCH))), BATCH as usize, Direction::Forward);
        assert_eq!(found.unwrap().len() as u64, BATCH);
    });
    case("write 100", BATCH, &write);
    case("write 100 and flush", BATCH, &|store, rng| {
        write(store, rng);
        store.flush().unwrap();
    });
    // A write to these stores copies the part of the map that it shares with the view.
    if B::KEEPS_DATA_IN_MEMORY {
        case("write 100 during a view", BATCH, &|store, rng| {
            let has_views = store.with_view(&mut |_| {
                write(store, rng);
                Ok(())
            });
            assert!(has_views.unwrap());
        });
    }
    case("replace all", keys, &|store, _| fill(store, keys));
}

fn disk_reads<B: Backend>(group: &mut Group<'_>, keys: u64) {
    let dir = LazyCell::new(|| {
        let dir = temp_dir();
        fill(&open::<B>(dir.path()), keys);
        dir
    });
    group.throughput(Throughput::Elements(keys)).bench_function("open", |b| {
        let path = dir.path();
        b.iter_batched(|| evict(path).unwrap(), |()| open::<B>(path), PerIteration);
    });
    if B::KEEPS_DATA_IN_MEMORY {
        return;
    }
    let mut rng = Rng::with_seed(1);
    let mut case = |name: &str, finds_all: fn(&B::Data, &[Bytes]) -> bool| {
        group.throughput(Throughput::Elements(BATCH)).bench_function(name, |b| {
            // Reopening the store empties its own caches.
            let reopen = || {
                let store = open::<B>(dir.path());
                evict(dir.path()).unwrap();
                let wanted: Vec<Bytes> = (0..BATCH).map(|_| key(rng.u64(..keys))).collect();
                (store, wanted)
            };
            b.iter_batched_ref(reopen, |(store, wanted)| assert!(finds_all(store, wanted)), PerIteration);
        });
    };
    case("100 gets, from disk", |store, wanted| wanted.iter().all(|key| store.get(key).unwrap().is_some()));
    case("get_many of 100, from disk", |store, wanted| store.get_many(wanted).unwrap().iter().all(Option::is_some));
}

fn open<B: Backend>(dir: &Path) -> B::Data {
    B::open_data(dir, &BackendOptions::default()).unwrap()
}

fn fill(store: &impl KvStore, keys: u64) {
    store.replace_all(&mut (0..keys).map(|number| Ok((key(number), value(number))))).unwrap();
}
