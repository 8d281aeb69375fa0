//! [redb](https://www.redb.org) storage for d-engine: data larger than memory, without a C++ compiler.
//!
//! Pass [`Redb`] to `NodeBuilder::backend`. The crate's README describes durability, disk use and recovery.
//!
//! The log is that of `d-engine-file`. The directory of the data has these files:
//!
//! ```text
//! LOCK        locked while the store is open; not empty once `store` exists
//! store       a redb database, with a checksum for every page
//! store.new   a replacement for `store` that is being written
//! store.damaged-TIME   a file that a scrub has replaced
//! ```

use std::path::Path;
use std::sync::{LockResult, PoisonError};

use d_engine_core::{Backend, BackendOptions, KvStorageEngine, Result, StoreLocation};

mod bloat;
mod changed;
mod commits;
mod directory;
mod failures;
mod free_list;
mod hidden;
mod holes;
mod layers;
mod log;
mod page_set;
mod pages;
mod recent;
mod store;
mod tree;
mod writeback;

pub use store::RedbKvStore;
use tree::Settings;

/// The backend that stores the data in redb, and the Raft log and the hard state in files.
#[derive(Debug, Clone, Copy)]
pub struct Redb;

impl Backend for Redb {
    const NAME: &'static str = "redb";
    const ABOUT: &'static str = "redb, for data sets larger than memory; pure Rust";

    type Log = KvStorageEngine<RedbKvStore>;
    type Data = RedbKvStore;

    fn open_log(dir: &Path, options: &BackendOptions) -> Result<Self::Log> {
        log::open(dir, options)
    }

    fn open_data(dir: &Path, options: &BackendOptions) -> Result<RedbKvStore> {
        RedbKvStore::open_with(dir, Settings { cache_bytes: cache_bytes(options), recovers_quickly: true })
    }

    fn store_location() -> StoreLocation {
        StoreLocation::Directory
    }
}

fn cache_bytes(options: &BackendOptions) -> usize {
    usize::try_from(options.cache_bytes).unwrap_or(usize::MAX)
}

/// Ignores poisoning. A panic during a write poisons the writer's lock, which rejects further writes.
fn unpoisoned<T>(result: LockResult<T>) -> T {
    result.unwrap_or_else(PoisonError::into_inner)
}
