//! Experimental storage for d-engine on [sled](https://docs.rs/sled) 0.34: the Raft log, the hard state and the
//! key-value data.
//!
//! ```text
//! <dir>/LOCK      held while the directory is open
//! <dir>/FORMAT    what the directory holds, and the version of its format; written once it can be used
//! <dir>/sled/     sled's own files
//! ```
//!
//! * [`Sled`]: the backend, which opens the two stores below.
//! * [`SledStorageEngine`]: the Raft log ([`SledLogStore`]) and the hard state ([`SledMetaStore`]).
//! * [`SledKvStore`]: a key-value store for the state machine.
//!
//! # Known weaknesses
//!
//! * **It does not promise to survive a power loss**, as
//!   [`survives_power_loss`](d_engine_core::StorageEngine::survives_power_loss) reports. A node on this log votes in a
//!   multi-node cluster only with `allow_unsafe_voters`. On Linux, sled's `flush` is `sync_file_range`, which persists
//!   neither the file's length nor the device's cache. This crate syncs sled's files after each flush, which makes a
//!   flushed write durable at that moment. But sled moves live pages and then overwrites their old location, with only
//!   `sync_file_range` in between, so a power loss at that point can lose pages that were durable.
//! * **Damage can look like a shorter log.** sled treats a damaged record as the end of its own log. The remaining data
//!   is checked (every entry has a checksum, and a hole is `Corrupt`), but the loss of newer entries or of the hard
//!   state cannot be detected. Some damage makes sled panic on opening; that is caught and reported as `Corrupt`.
//! * **A failed write can destroy the store.** After an I/O error in one of sled's own writes, the next open may find
//!   damage. A full disk is also an error until the store is reopened.
//! * **Write amplification is high.** sled also keeps removed data for a while, and writes large values to separate
//!   files.
//! * Version 0.34 no longer gets fixes, and its successor is unfinished.
//!
//! A process that is killed loses nothing that was flushed. In production, use `d-engine-file`.

use std::path::Path;
use std::sync::Arc;

use d_engine_core::{Result, StorageEngine};

mod backend;
mod database;
mod kv_store;
mod log_store;
mod meta_store;

pub use backend::Sled;
pub use kv_store::SledKvStore;
pub use log_store::SledLogStore;
pub use meta_store::SledMetaStore;

use database::{Content, Database};

/// Bytes of memory for pages of a log, which is read at its end.
const CACHE_BYTES: u64 = 32 << 20;

/// The Raft log and the hard state of one data directory.
///
/// One directory, one open engine: the lock is held until the engine and the stores taken from it are dropped.
#[derive(Debug)]
pub struct SledStorageEngine {
    log: Arc<SledLogStore>,
    meta: Arc<SledMetaStore>,
}

impl SledStorageEngine {
    /// Opens the directory, or makes a new one.
    ///
    /// # Errors
    /// `Locked` if it is open already, `Corrupt` for damage that sled or the log notices, `Unsupported` for another
    /// format, `Io` if the directory cannot be made, read or written.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self> {
        let database = Arc::new(Database::open(dir.as_ref(), Content::Log, CACHE_BYTES)?);
        Ok(Self {
            meta: Arc::new(SledMetaStore::new(Arc::clone(&database))?),
            log: Arc::new(SledLogStore::new(database)?),
        })
    }
}

impl StorageEngine for SledStorageEngine {
    type LogStore = SledLogStore;
    type MetaStore = SledMetaStore;

    fn log_store(&self) -> Arc<SledLogStore> {
        Arc::clone(&self.log)
    }

    fn meta_store(&self) -> Arc<SledMetaStore> {
        Arc::clone(&self.meta)
    }

    /// False: see the documentation of this crate.
    fn survives_power_loss(&self) -> bool {
        false
    }
}
