//! The `file` backend.

use std::path::Path;

use d_engine_core::{Backend, BackendOptions, Result, StoreLocation};

use crate::{FileKvStore, FileStorageEngine, FileStorageOptions};

/// The default [`Backend`], named `file`. It stores the log in segment files, and keeps the data in memory with checkpoints on disk.
#[derive(Debug, Clone, Copy)]
pub struct Files;

impl Backend for Files {
    const NAME: &'static str = "file";
    const ABOUT: &'static str = "Keeps all data in memory and persists it in log and checkpoint files";
    const KEEPS_DATA_IN_MEMORY: bool = true;

    type Log = FileStorageEngine;
    type Data = FileKvStore;

    fn open_log(dir: &Path, options: &BackendOptions) -> Result<FileStorageEngine> {
        let default = FileStorageOptions::default();
        let options = FileStorageOptions {
            // The minimum would otherwise override a smaller maximum.
            segment_bytes_min: default.segment_bytes_min.min(options.segment_bytes_max),
            segment_bytes_max: options.segment_bytes_max,
            tail_cache_bytes: options.tail_bytes,
            compression: if options.compresses_log { crate::Compression::Lz4 } else { default.compression },
            ..default
        };
        FileStorageEngine::open_with(dir, &options)
    }

    fn open_data(dir: &Path, options: &BackendOptions) -> Result<FileKvStore> {
        let store = if options.is_data_outdated { FileKvStore::open_unloaded(dir) } else { FileKvStore::open(dir) };
        store.map(FileKvStore::keeping_margins)
    }

    fn store_location() -> StoreLocation {
        StoreLocation::Directory
    }
}
