//! The `sled` backend.

use std::path::Path;

use d_engine_core::{Backend, BackendOptions, Result, StoreLocation};

use crate::journal::Recovery;
use crate::{SledKvStore, SledStorageEngine};

/// The [`Backend`] named `sled`. It stores the data in sled and the log in files. After a crash, the node rebuilds the data.
#[derive(Debug, Clone, Copy)]
pub struct Sled;

impl Backend for Sled {
    const NAME: &'static str = "sled";
    const ABOUT: &'static str = "sled, with the log in files; the data is rebuilt after a crash";
    const REBUILDS_DATA_AFTER_CRASH: bool = true;

    type Log = SledStorageEngine;
    type Data = SledKvStore;

    fn open_log(dir: &Path, options: &BackendOptions) -> Result<SledStorageEngine> {
        SledStorageEngine::open_durable(dir, options)
    }

    fn open_data(dir: &Path, options: &BackendOptions) -> Result<SledKvStore> {
        let recovery = if options.is_rebuilt_after_crash { Recovery::Rebuild } else { Recovery::Replay };
        SledKvStore::open_with_recovery(dir, options.cache_bytes, recovery)
    }

    fn store_location() -> StoreLocation {
        StoreLocation::Directory
    }
}
