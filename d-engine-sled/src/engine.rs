//! The Raft log and the hard state of a directory, which keeps them either in files or in sled.

use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;

use d_engine_core::directory::{FORMAT, FileLock, OpenDirectory, create_durably, has_format, sync_dir};
use d_engine_core::{Backend as _, BackendOptions, Error, LogStore, MetaStore, Result, StorageEngine};
use d_engine_file::Files;

use crate::database::{Content, Database, SLED, write_format};
use crate::log_store::TreeLog;
use crate::meta_store::TreeMeta;

/// Marks a log in files. Earlier versions refuse it; they would otherwise create an empty log, and forget the node's vote.
const IN_FILES: &str = "d-engine-sled log 2\n";
/// The page cache of a log in sled, which is read at its end.
const CACHE_BYTES: u64 = 32 << 20;

/// The Raft log and the hard state of one data directory.
///
/// The directory stays locked until the engine and the stores taken from it are dropped.
#[derive(Debug)]
pub struct SledStorageEngine {
    log: Arc<SledLogStore>,
    meta: Arc<SledMetaStore>,
    survives_power_loss: bool,
}

impl SledStorageEngine {
    /// Opens the directory, or creates one that keeps the log in sled. The engine does not promise to survive power loss; use
    /// [`Sled`](crate::Sled) for that.
    ///
    /// # Errors
    /// `Locked` if it is open already, `Corrupt` for damage that sled or the log notices, `Unsupported` for another
    /// format, `Io` if the directory cannot be made, read or written.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self> {
        let dir = dir.as_ref();
        if has_file_log(dir) || matches!(has_format(dir, IN_FILES), Ok(true)) {
            return Ok(Self { survives_power_loss: false, ..Self::in_files(dir, &BackendOptions::default())? });
        }
        let database = Arc::new(Database::open(dir, Content::Log, CACHE_BYTES)?);
        let meta = Arc::new(TreeMeta::new(Arc::clone(&database))?);
        Ok(Self::of(Arc::new(TreeLog::new(database)?), meta, false))
    }

    /// Opens the log that the directory has, or creates one in files.
    pub(crate) fn open_durable(dir: &Path, options: &BackendOptions) -> Result<Self> {
        let has_database =
            dir.join(SLED).try_exists().map_err(|error| Error::refused(format!("reading {}", dir.display()), error))?;
        if has_database || matches!(has_format(dir, &Content::Log.format()), Ok(true)) {
            return Self::open(dir);
        }
        Self::in_files(dir, options)
    }

    fn in_files(dir: &Path, options: &BackendOptions) -> Result<Self> {
        create_durably(dir).map_err(|error| Error::refused(format!("creating {}", dir.display()), error))?;
        let open = OpenDirectory::at(dir);
        open.within(mark)?;
        open.check()?;
        let files = Files::open_log(dir, options)?;
        Ok(Self::of(files.log_store(), files.meta_store(), true))
    }

    fn of(log: Arc<dyn AnyLog>, meta: Arc<dyn AnyMeta>, survives_power_loss: bool) -> Self {
        Self { log: Arc::new(SledLogStore(log)), meta: Arc::new(SledMetaStore(meta)), survives_power_loss }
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

    /// True only if [`Sled`](crate::Sled) has opened a log in files.
    fn survives_power_loss(&self) -> bool {
        self.survives_power_loss
    }
}

/// The Raft log of a [`SledStorageEngine`].
#[derive(Debug)]
pub struct SledLogStore(Arc<dyn AnyLog>);

/// The hard state of a [`SledStorageEngine`]: term, vote and identity.
#[derive(Debug)]
pub struct SledMetaStore(Arc<dyn AnyMeta>);

d_engine_core::forward_log_store!(SledLogStore, 0);
d_engine_core::forward_meta_store!(SledMetaStore, 0);

trait AnyLog: LogStore + Debug {}
impl<T: LogStore + Debug> AnyLog for T {}

trait AnyMeta: MetaStore + Debug {}
impl<T: MetaStore + Debug> AnyMeta for T {}

/// Durably marks the directory as one with a log in files.
fn mark(dir: &Path) -> Result<()> {
    let _lock = FileLock::of_directory(dir)?;
    match has_format(dir, IN_FILES) {
        Ok(true) => return Ok(()),
        Ok(false) => {}
        // The marker holds no data, and the log has checksums of its own.
        Err(Error::Corrupt { .. }) if has_file_log(dir) => {}
        Err(error) => return Err(error),
    }
    let written = write_format(dir, IN_FILES).and_then(|()| sync_dir(dir));
    written.map_err(|error| Error::refused(format!("writing {}", dir.join(FORMAT).display()), error))
}

fn has_file_log(dir: &Path) -> bool {
    dir.join("wal").is_dir() && !dir.join(SLED).exists()
}
