//! The log and the key-value store of every backend, opened as a node opens them.
//!
//! Run `cargo xtask bench storage` on an idle machine. An argument such as `redb/` or `/log/` selects cases.

#![allow(clippy::unwrap_used, reason = "a benchmark")]

mod data;
mod log;
mod page_cache;
#[path = "../support/mod.rs"]
mod support;

use criterion::Criterion;
use d_engine_core::{Backend, BackendOptions};

fn main() {
    let mut criterion = support::criterion_from_args();
    support::on_every_backend::<Stores>(&mut criterion);
    // These backends use the file log by default, but also implement a log of their own.
    log::cases(&mut criterion, "sled-own", |dir| d_engine_sled::SledStorageEngine::open(dir).unwrap());
    #[cfg(feature = "rocksdb")]
    log::cases(&mut criterion, "rocksdb-own", |dir| d_engine_rocksdb::RocksStorageEngine::open(dir).unwrap());
    criterion.final_summary();
}

struct Stores;

impl support::Cases for Stores {
    fn run<B: Backend>(criterion: &mut Criterion) {
        log::cases(criterion, B::NAME, |dir| B::open_log(dir, &BackendOptions::default()).unwrap());
        for keys in support::key_counts() {
            data::cases::<B>(criterion, keys);
        }
    }
}
