//! A storage backend: a name, and how to open its two stores.

use std::path::Path;

use crate::{KvStore, Result, StorageEngine};

/// A named kind of storage for a node's log and key-value data.
///
/// This one implementation serves the laws (`d_engine_test_suite::backend_tests!`), the node (`NodeBuilder::backend`) and the
/// command line (`d_engine_cli::Cli::backend`). Implement it on a unit struct. If your database is an ordered map, implement
/// [`KvStore`] for it, and use [`KvStorageEngine`](crate::KvStorageEngine) as the log.
///
/// Each store gets a directory of its own, which it must create if necessary. While a durable store is open, it must hold an
/// exclusive lock ([`File::try_lock`](std::fs::File::try_lock)), and opening it again must fail with
/// [`Error::Locked`](crate::Error::Locked). Lock the file `LOCK` in the directory, so that `log check` and `serve --check` detect a
/// running node too. Both methods may block.
pub trait Backend: 'static {
    /// The name in `--engine`, in `storage.engine` and in data directories. It consists of lower-case ASCII letters, digits, `-` and
    /// `_`, and must never change.
    const NAME: &'static str;
    /// A one-line description for `--help`.
    const ABOUT: &'static str = "";
    /// Whether all data is lost when the process exits. The node then does not create its data directory.
    const IS_VOLATILE: bool = false;
    /// Whether flushed data survives power loss. If not, a node votes in a multi-node cluster only with `allow_unsafe_voters`.
    const SURVIVES_POWER_LOSS: bool = !Self::IS_VOLATILE;
    /// Whether the key-value data is unreliable after a crash. If so, the node uses it only after a clean close. After any other
    /// stop, it opens an empty store, and rebuilds the data from its snapshot and log.
    ///
    /// Only the log must then survive power loss; with a log that does not, this constant has no effect. The data store must keep all
    /// of its files in its directory, and must have closed them when it is dropped.
    const REBUILDS_DATA_AFTER_CRASH: bool = false;
    /// Whether all key-value data must fit in memory. `doctor` then compares the data with the available memory.
    const KEEPS_DATA_IN_MEMORY: bool = Self::IS_VOLATILE;

    /// The store for the Raft log and the hard state.
    type Log: StorageEngine;
    /// The store for the key-value data.
    type Data: KvStore;

    /// Opens the log and the hard state in `dir`.
    ///
    /// # Errors
    /// Any error prevents the node from starting.
    fn open_log(dir: &Path, options: &BackendOptions) -> Result<Self::Log>;

    /// Opens the key-value data in `dir`. A node with a custom state machine does not call this.
    ///
    /// # Errors
    /// After [`Error::Corrupt`](crate::Error::Corrupt), the node moves the directory aside, calls this method again, and rebuilds
    /// the data from its snapshot and log. Any other error prevents the node from starting.
    fn open_data(dir: &Path, options: &BackendOptions) -> Result<Self::Data>;
}

/// The node's `storage` settings. A [`Backend`] ignores those that do not apply to it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackendOptions {
    /// The size of the read cache for the key-value data.
    pub cache_bytes: u64,
    /// The size of the cache for the most recent log entries.
    pub tail_bytes: usize,
    /// The maximum size of one log file.
    pub segment_bytes_max: u64,
    /// The node will replace the stored data with a snapshot, so the file backend need not load it.
    #[doc(hidden)]
    pub is_data_outdated: bool,
}

impl Default for BackendOptions {
    fn default() -> Self {
        Self { cache_bytes: 256 << 20, tail_bytes: 16 << 20, segment_bytes_max: 64 << 20, is_data_outdated: false }
    }
}
