//! The stores of each storage engine, and the built-in key-value machine on them.

use std::path::Path;
use std::sync::Arc;

use d_engine_core::snapshot::SnapshotCompression;
use d_engine_core::{Error, KvStore, StorageEngine};
use d_engine_file::{FileKvStore, FileStorageEngine, FileStorageOptions};
use d_engine_kv::KvStateMachine;
use tokio::sync::watch;

use super::directory::{engine_of, label};
use crate::config::{Engine, StorageSection};
use crate::lifecycle::renewed::open_renewed;
use crate::{NodeBuilder, NodeConfig, NodeStores, StartupError};

/// An open log, and a machine.
pub(super) struct Stores {
    log: Log,
    machine: KvStateMachine,
}

/// The engines of logs have types of their own.
enum Log {
    File(FileStorageEngine),
    #[cfg(feature = "mem")]
    Mem(d_engine_mem::MemStorageEngine),
    #[cfg(feature = "rocksdb")]
    Rocksdb(d_engine_rocksdb::RocksStorageEngine),
    #[cfg(feature = "sled")]
    Sled(d_engine_sled::SledStorageEngine),
}

/// Does the same with whichever engine it is.
macro_rules! with_engine {
    ($log:expr, $engine:ident => $do:expr) => {
        match $log {
            Log::File($engine) => $do,
            #[cfg(feature = "mem")]
            Log::Mem($engine) => $do,
            #[cfg(feature = "rocksdb")]
            Log::Rocksdb($engine) => $do,
            #[cfg(feature = "sled")]
            Log::Sled($engine) => $do,
        }
    };
}

impl Stores {
    /// Opens the stores in a data directory, which is made if it is missing.
    pub(super) fn open(dir: &Path, storage: &StorageSection) -> Result<Self, StartupError> {
        let engine = engine_for(dir, storage.engine)?;
        label(dir, engine).map_err(StartupError::storage("creating the data directory"))?;
        let (log, data) = (dir.join("log"), dir.join("kv"));
        match engine {
            #[cfg(feature = "mem")]
            Engine::Mem => Self::new(Log::Mem(d_engine_mem::MemStorageEngine::new()), d_engine_mem::MemKvStore::new()),
            #[cfg(feature = "rocksdb")]
            Engine::Rocksdb => {
                let mut options = d_engine_rocksdb::RocksKvOptions::default();
                options.cache_bytes = usize::try_from(storage.cache_bytes).unwrap_or(usize::MAX);
                // Files hold a log better: a single write is faster, and a full disk passes by itself.
                let log = if log.join("rocksdb").is_dir() {
                    Log::Rocksdb(opened_log(d_engine_rocksdb::RocksStorageEngine::open(&log))?)
                } else {
                    file_log(&log, storage)?
                };
                let open = |dir: &Path| d_engine_rocksdb::RocksKvStore::open_with(dir, &options);
                Self::new(log, opened_data(open_renewed(&data, open))?)
            }
            #[cfg(feature = "sled")]
            Engine::Sled => {
                let log = Log::Sled(opened_log(d_engine_sled::SledStorageEngine::open(&log))?);
                let open = |dir: &Path| d_engine_sled::SledKvStore::open_with_cache(dir, storage.cache_bytes);
                Self::new(log, opened_data(open_renewed(&data, open))?)
            }
            // The others are refused above where they are not built in.
            _ => {
                let log = file_log(&log, storage)?;
                Self::new(log, opened_data(open_renewed(&data, |dir| FileKvStore::open(dir)))?)
            }
        }
    }

    fn new(log: Log, data: impl KvStore) -> Result<Self, StartupError> {
        let machine = KvStateMachine::new(data).map_err(StartupError::storage("opening the state machine"))?;
        Ok(Self { log, machine })
    }

    /// With snapshots that are stored like this.
    pub(super) fn compressed(self, compression: SnapshotCompression) -> Self {
        Self { machine: self.machine.with_snapshot_compression(compression), ..self }
    }

    /// Lowers the watch buffer from its default of 16 MiB to its share of `memory`.
    pub(super) fn fitted(self, memory: Option<u64>) -> Self {
        match memory.map(|memory| memory / 128).filter(|bytes| *bytes < 16 << 20) {
            Some(bytes) => Self { machine: self.machine.with_watch_history(bytes as usize), ..self },
            None => self,
        }
    }

    pub(super) fn build(self, config: NodeConfig, shutdown: watch::Receiver<()>) -> NodeBuilder {
        let builder = NodeBuilder::new(config, shutdown).state_machine(Arc::new(self.machine));
        with_engine!(self.log, engine => builder.storage_engine(Arc::new(engine)))
    }

    pub(super) fn into_node_stores(self) -> NodeStores {
        let machine = Arc::new(self.machine);
        with_engine!(self.log, engine => NodeStores::new(Arc::new(engine), machine))
    }
}

/// The engine to open a directory with: the one that is wanted, or it was made with.
pub(super) fn engine_for(dir: &Path, wanted: Option<Engine>) -> Result<Engine, StartupError> {
    let found = engine_of(dir).map_err(StartupError::storage("opening the data directory"))?;
    if let (Some(wanted), Some(found)) = (wanted, found)
        && wanted != found
    {
        return Err(StartupError::OtherEngine { path: dir.display().to_string(), found, wanted });
    }
    let engine = wanted.or(found).unwrap_or(Engine::File);
    if engine.is_available() { Ok(engine) } else { Err(StartupError::NoEngine { engine }) }
}

/// The log in files, also below data in RocksDB.
fn file_log(dir: &Path, storage: &StorageSection) -> Result<Log, StartupError> {
    let mut options = FileStorageOptions::default();
    options.segment_bytes_max = storage.segment_bytes_max;
    // The minimum would otherwise override a smaller maximum.
    options.segment_bytes_min = options.segment_bytes_min.min(storage.segment_bytes_max);
    options.tail_cache_bytes = storage.tail_bytes;
    opened_log(FileStorageEngine::open_with(dir, &options)).map(Log::File)
}

fn opened_log<E: StorageEngine>(opened: Result<E, Error>) -> Result<E, StartupError> {
    opened.map_err(StartupError::storage("opening the log"))
}

fn opened_data<S: KvStore>(opened: Result<S, Error>) -> Result<S, StartupError> {
    opened.map_err(StartupError::storage("opening the key-value store"))
}
