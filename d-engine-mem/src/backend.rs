//! The `mem` backend.

use std::path::Path;

use d_engine_core::{Backend, BackendOptions, Result, StoreLocation};

use crate::{MemKvStore, MemStorageEngine};

/// The [`Backend`] named `mem`. It keeps everything in memory, so a restart loses all data.
#[derive(Debug, Clone, Copy)]
pub struct Memory;

impl Backend for Memory {
    const NAME: &'static str = "mem";
    const ABOUT: &'static str = "Memory only; all data is lost on restart";
    const IS_VOLATILE: bool = true;

    type Log = MemStorageEngine;
    type Data = MemKvStore;

    fn open_log(_: &Path, _: &BackendOptions) -> Result<MemStorageEngine> {
        Ok(MemStorageEngine::new())
    }

    fn open_data(_: &Path, _: &BackendOptions) -> Result<MemKvStore> {
        Ok(MemKvStore::new())
    }

    fn store_location() -> StoreLocation {
        StoreLocation::Directory
    }
}
