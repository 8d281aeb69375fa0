//! One RocksDB database: its schema, options and errors.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{PoisonError, RwLock};

use d_engine::state_machine::{Error, LogId, Reader, Result};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, DB, DBCompressionType, FlushOptions, InfoLogger, LogLevel, Options,
    WriteBatch,
};

/// Maps an ID to its document.
pub(crate) const DOCUMENTS: &str = "documents";
/// Has a [`tag_key`] for each tag of each document.
pub(crate) const TAGS: &str = "tags";
/// Maps a client to the sequence number and response of its last command.
pub(crate) const CLIENTS: &str = "clients";
/// Has the key [`PROGRESS`], and a [`record_key`] for each record of `OnDisk`.
pub(crate) const META: &str = "default";
pub(crate) const FAMILIES: [&str; 4] = [META, DOCUMENTS, TAGS, CLIENTS];

/// The most that a compaction reads, unless level 0 has a backlog. It needs up to this much free space before it removes its input.
pub(crate) const COMPACTION_BYTES_MAX: u64 = 48 << 20;

pub(crate) const PROGRESS: &str = "progress";
const FORMAT_VERSION: u64 = 1;
/// The same layout, after the first renaming. A program built on d-engine 0.3.5 knows no versions, but refuses this format.
const RENAMED_FORMAT_VERSION: u64 = 2;

pub(crate) struct Database {
    pub(crate) db: DB,
    /// Locked during a write, so that a reader sees the data and the progress at the same entry.
    pub(crate) progress: RwLock<Progress>,
}

/// The last applied entry, and the number of documents as of it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    pub(crate) applied: LogId,
    pub(crate) documents: u64,
    pub(crate) has_renamed: bool,
}

impl Database {
    pub(crate) fn open(dir: &Path, creates: bool) -> Result<Self> {
        let mut options = options()?;
        options.create_if_missing(creates);
        options.create_missing_column_families(creates);
        let families = FAMILIES.map(|name| (name, options.clone()));
        let db = DB::open_cf_with_opts(&options, dir, families).map_err(translate)?;
        let stored = db.get(PROGRESS).map_err(translate)?;
        let progress = stored.as_deref().map_or(Ok(Progress::default()), Progress::decode)?;
        Ok(Self { db, progress: RwLock::new(progress) })
    }

    pub(crate) fn progress(&self) -> Progress {
        *self.progress.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the progress atomically with the data. The Raft log takes the place of RocksDB's write-ahead log.
    pub(crate) fn write(&self, mut batch: WriteBatch, progress: Progress) -> Result<()> {
        batch.put(PROGRESS, progress.encode());
        let mut visible = self.progress.write().unwrap_or_else(PoisonError::into_inner);
        self.db.write_without_wal(batch).map_err(translate_refusal)?;
        *visible = progress;
        Ok(())
    }

    pub(crate) fn flush(&self) -> Result<()> {
        // A flush can hang a database that is recovering from a full disk, whereas a write returns the error.
        self.check_writable()?;
        self.db
            .flush_cfs_opt(&FAMILIES.map(|name| self.family(name)), &FlushOptions::default())
            .map_err(translate_refusal)
    }

    /// Returns any error in the background that has made RocksDB stop writing.
    pub(crate) fn check_writable(&self) -> Result<()> {
        self.db.write_without_wal(WriteBatch::default()).map_err(translate_refusal)
    }

    /// Fills the empty directory `dir` with hard links to the table files and copies of the small ones.
    pub(crate) fn checkpoint(&self, dir: &Path) -> Result<()> {
        self.flush()?;
        // RocksDB insists on creating it.
        std::fs::remove_dir(dir)?;
        Checkpoint::new(&self.db).and_then(|checkpoint| checkpoint.create_checkpoint(dir)).map_err(translate_refusal)
    }

    pub(crate) fn family(&self, name: &str) -> &ColumnFamily {
        self.db.cf_handle(name).expect("every column family was opened")
    }
}

impl Progress {
    fn encode(self) -> Vec<u8> {
        let format = if self.has_renamed { RENAMED_FORMAT_VERSION } else { FORMAT_VERSION };
        [format, self.applied.term, self.applied.index, self.documents].map(u64::to_le_bytes).concat()
    }

    fn decode(stored: &[u8]) -> Result<Self> {
        let mut reader = Reader::new(stored, PROGRESS);
        match reader.u64()? {
            format @ (FORMAT_VERSION | RENAMED_FORMAT_VERSION) => {
                let applied = LogId::new(reader.u64()?, reader.u64()?);
                Ok(Self { applied, documents: reader.u64()?, has_renamed: format == RENAMED_FORMAT_VERSION })
            }
            version => Err(Error::unsupported(format!("version {version} of the document store"))),
        }
    }
}

pub(crate) fn record_key(key: &[u8]) -> Vec<u8> {
    [b"record ", key].concat()
}

pub(crate) fn tag_key(tag: &str, id: &str) -> String {
    format!("{tag}\0{id}")
}

fn options() -> Result<Options> {
    // Otherwise, closing any view makes RocksDB rewrite the new files of its last level, even those that a checkpoint shares.
    let mut options =
        Options::default().get_options_from_string("bottommost_file_compaction_delay=86400").map_err(translate)?;
    // Without a write-ahead log, only this keeps the column families at the same entry after a crash.
    options.set_atomic_flush(true);
    // A checkpoint pauses writes while it flushes this buffer.
    options.set_write_buffer_size(8 << 20);
    // With the defaults, one compaction rewrites all of a database below 256 MiB, which doubles its size meanwhile.
    options.set_max_bytes_for_level_base(32 << 20);
    options.set_target_file_size_base(16 << 20);
    options.set_max_compaction_bytes(COMPACTION_BYTES_MAX);
    options.set_compression_type(DBCompressionType::Lz4);
    // Spreads the writeback of a table file, so that the log's fsyncs do not wait for all of it.
    options.set_bytes_per_sync(1 << 20);
    options.set_max_open_files(256);
    options.set_max_file_opening_threads(1);
    options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Warn, |level, message| {
        if matches!(level, LogLevel::Warn | LogLevel::Error | LogLevel::Fatal) {
            tracing::warn!("RocksDB: {}", message.trim_end());
        }
    }));
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_lru_cache(16 << 20));
    table.set_bloom_filter(10.0, false);
    options.set_block_based_table_factory(&table);
    Ok(options)
}

/// Lets the node retry a write or a flush on a full disk. RocksDB then keeps its memtables, refuses further writes before it changes
/// anything, and resumes once there is room. After an exceeded quota it never resumes, so the node must reopen it.
fn translate_refusal(error: rocksdb::Error) -> Error {
    match translate(error) {
        Error::Io { doing, source } if source.kind() == ErrorKind::StorageFull => Error::NoSpace { doing },
        other => other,
    }
}

/// Only damage may become `Corrupt`, because a repair then sets the database aside. RocksDB reports system errors only as text.
pub(crate) fn translate(error: rocksdb::Error) -> Error {
    let says = |text| error.as_ref().contains(text);
    let kind = match error.kind() {
        _ if says("No space left") => ErrorKind::StorageFull,
        // Some C libraries begin this message with "Quota".
        _ if says("quota exceeded") || says("Quota exceeded") => ErrorKind::QuotaExceeded,
        _ if says("Cannot allocate memory") => ErrorKind::OutOfMemory,
        _ if says("Too many open files") => ErrorKind::Other,
        _ if says("No such file") || says("does not exist") => return Error::corrupt(error),
        rocksdb::ErrorKind::Corruption => return Error::corrupt(error),
        _ => ErrorKind::Other,
    };
    Error::io("accessing the document store", io::Error::new(kind, error))
}
