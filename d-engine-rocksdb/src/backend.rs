//! The `rocksdb` backend.

use std::path::Path;

use d_engine_core::{Backend, BackendOption, BackendOptions, Error, Result, StoreLocation};
use d_engine_file::{FileStorageEngine, Files};

use crate::RocksKvStore;

/// The [`Backend`] named `rocksdb`. It stores the data in RocksDB and the log in files.
///
/// The file log has lower write latency than [`RocksStorageEngine`](crate::RocksStorageEngine), and recovers from a full disk
/// without a restart.
#[derive(Debug, Clone, Copy)]
pub struct RocksDb;

impl Backend for RocksDb {
    const NAME: &'static str = "rocksdb";
    const ABOUT: &'static str = "RocksDB, for data sets larger than memory; the log is stored in files";
    const OPTIONS: &'static [BackendOption] = crate::tuning::OPTIONS;

    type Log = FileStorageEngine;
    type Data = RocksKvStore;

    fn open_log(dir: &Path, options: &BackendOptions) -> Result<FileStorageEngine> {
        // A new, empty log would make the node forget its votes and entries.
        if dir.join("rocksdb").is_dir() {
            return Err(Error::unsupported(format!(
                "the log in {} is stored in RocksDB, not in files; open it with RocksStorageEngine::open, and pass it to \
                 NodeBuilder::storage_engine",
                dir.display()
            )));
        }
        Files::open_log(dir, options)
    }

    fn open_data(dir: &Path, options: &BackendOptions) -> Result<RocksKvStore> {
        let cache_bytes = usize::try_from(options.cache_bytes).unwrap_or(usize::MAX);
        RocksKvStore::open_tuned(dir, cache_bytes, options)
    }

    fn check_options(options: &BackendOptions) -> Result<()> {
        crate::tuning::apply(rocksdb::Options::default(), options).map(drop)
    }

    fn store_location() -> StoreLocation {
        StoreLocation::Directory
    }
}
