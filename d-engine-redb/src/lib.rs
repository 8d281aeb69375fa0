//! [redb](https://www.redb.org) storage for d-engine: data larger than memory, without a C++ compiler.
//!
//! Pass [`Redb`] to `NodeBuilder::backend`. The crate's README describes durability, disk use and recovery.
//!
//! The log and the data each have a directory with these files:
//!
//! ```text
//! LOCK        locked while the store is open; not empty once `store` exists
//! store       a redb database, with a checksum for every page
//! store.new   a replacement for `store` that is being written
//! store.damaged-TIME   a file that a scrub has replaced
//! ```

use std::path::Path;

use d_engine_core::{Backend, BackendOptions, KvStorageEngine, Result};

mod directory;
mod pages;
mod recent;
mod store;
mod tree;

pub use store::RedbKvStore;
use tree::Settings;

/// The node keeps the end of the log in memory, so the log needs little cache.
const LOG_CACHE_BYTES: usize = 16 << 20;

/// The backend that stores the Raft log, the hard state and the data in redb.
#[derive(Debug, Clone, Copy)]
pub struct Redb;

impl Backend for Redb {
    const NAME: &'static str = "redb";
    const ABOUT: &'static str = "redb, for data sets larger than memory; pure Rust";

    type Log = KvStorageEngine<RedbKvStore>;
    type Data = RedbKvStore;

    fn open_log(dir: &Path, options: &BackendOptions) -> Result<Self::Log> {
        // The log commits for every batch, and the node reads all of it at startup anyway.
        let settings =
            Settings { cache_bytes: (cache_bytes(options) / 8).min(LOG_CACHE_BYTES), recovers_quickly: false };
        KvStorageEngine::new(RedbKvStore::open_with(dir, settings)?)
    }

    fn open_data(dir: &Path, options: &BackendOptions) -> Result<RedbKvStore> {
        RedbKvStore::open_with(dir, Settings { cache_bytes: cache_bytes(options), recovers_quickly: true })
    }
}

fn cache_bytes(options: &BackendOptions) -> usize {
    usize::try_from(options.cache_bytes).unwrap_or(usize::MAX)
}
