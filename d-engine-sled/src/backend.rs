//! The `sled` backend.

use std::path::Path;

use d_engine_core::{Backend, BackendOptions, Result};

use crate::{SledKvStore, SledStorageEngine};

/// The experimental [`Backend`] named `sled`. It stores the log and the data in sled, and can lose data in a power failure.
#[derive(Debug, Clone, Copy)]
pub struct Sled;

impl Backend for Sled {
    const NAME: &'static str = "sled";
    const ABOUT: &'static str = "sled (experimental); data may be lost in a power failure";
    const SURVIVES_POWER_LOSS: bool = false;

    type Log = SledStorageEngine;
    type Data = SledKvStore;

    fn open_log(dir: &Path, _: &BackendOptions) -> Result<SledStorageEngine> {
        SledStorageEngine::open(dir)
    }

    fn open_data(dir: &Path, options: &BackendOptions) -> Result<SledKvStore> {
        SledKvStore::open_with_cache(dir, options.cache_bytes)
    }
}
