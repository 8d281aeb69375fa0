//! Writes to SQLite's write-ahead log (WAL), and checkpoints it on a thread of its own.
//!
//! By default, SQLite checkpoints inside a commit, so every command waits while it copies and fsyncs the whole WAL. A thread that only
//! runs passive checkpoints is no cure: under steady writes it never reaches the end, so the WAL never restarts. This one copies most
//! of the WAL during writes, and pauses them for the rest.

use std::fs::File;
use std::path::Path;
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use d_engine::state_machine::{Error, Result};
use rusqlite::{Connection, Transaction, TransactionBehavior};

use crate::{FILE, connect, lock, translate};

/// The length of the WAL at which a checkpoint begins: 64 MiB. The pause costs three fsyncs whatever the length, so it must be rare.
const CHECKPOINT_PAGES: i64 = 16_384;
/// A view that is this far behind is not a query that will end in a moment, so writes are not paused for it.
const OLD_VIEW_PAGES: i64 = 1024;
/// What is left after this many passes, or once a pass has found few new pages, is copied while writes are paused.
const PASSES_MAX: usize = 4;
const FEW_PAGES: i64 = 64;
/// How long paused writes wait for queries to end, and how long a checkpoint that a view has blocked waits for its next attempt.
const QUERY_WAIT: Duration = Duration::from_millis(10);
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The writing side of a database. Its WAL holds [`CHECKPOINT_PAGES`] plus what is written during one checkpoint, but grows for as long
/// as an old view is open.
pub(crate) struct Wal {
    shared: Arc<Shared>,
    /// Dropping the sender ends the thread.
    thread: Option<(SyncSender<()>, JoinHandle<()>)>,
}

struct Shared {
    checkpointer: Mutex<Connection>,
    writer: Mutex<Connection>,
    /// Closed after every connection, because closing any descriptor of a file releases the process's POSIX locks on it.
    database_file: File,
    wal_file: File,
    /// Why a checkpoint has failed. The files may have lost data, so every later write fails too.
    failure: OnceLock<Error>,
}

impl Wal {
    /// Opens the database in `dir` in WAL mode, and runs `sql`, which must read or write it.
    pub(crate) fn open(dir: &Path, sql: &str) -> Result<Self> {
        let path = dir.join(FILE);
        let settings = "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA wal_autocheckpoint = 0;
                        PRAGMA journal_size_limit = 134217728";
        let writer = connect(&path, &format!("{settings}; {sql}"))?;
        let checkpointer = connect(&path, settings)?;
        checkpointer.busy_timeout(QUERY_WAIT).map_err(translate)?;
        let shared = Arc::new(Shared {
            checkpointer: Mutex::new(checkpointer),
            writer: Mutex::new(writer),
            database_file: File::options().write(true).open(&path)?,
            wal_file: File::options().write(true).open(dir.join(format!("{FILE}-wal")))?,
            failure: OnceLock::new(),
        });
        let (sender, requests) = mpsc::sync_channel(1);
        let for_thread = Arc::clone(&shared);
        let thread = thread::Builder::new().name("checkpointer".into()).spawn(move || {
            while requests.recv().is_ok() {
                if for_thread.checkpoint("RESTART").unwrap_or(false) {
                    // A request that was made during the checkpoint is out of date.
                    let _ = requests.try_recv();
                } else {
                    thread::sleep(RETRY_AFTER);
                }
            }
        })?;
        Ok(Self { shared, thread: Some((sender, thread)) })
    }

    /// Commits `body` without an fsync.
    pub(crate) fn write(&self, body: impl FnOnce(&mut Transaction<'_>) -> Result<()>) -> Result<()> {
        let mut writer = lock(&self.shared.writer);
        self.shared.check_failure()?;
        let mut transaction = writer.transaction_with_behavior(TransactionBehavior::Immediate).map_err(translate)?;
        let written = body(&mut transaction).and_then(|()| transaction.commit().map_err(translate));
        // On a full disk, a checkpoint lets the retry reuse the space of the WAL.
        let is_due = written.is_err() || !run(&writer, "NOOP").is_ok_and(|wal| wal.pages < CHECKPOINT_PAGES);
        if let Some((requests, _)) = self.thread.as_ref().filter(|_| is_due) {
            let _ = requests.try_send(());
        }
        written
    }

    /// Makes every commit durable, without pausing writes. SQLite fsyncs the database before it overwrites the WAL.
    pub(crate) fn flush(&self) -> Result<()> {
        self.shared.wal_file.sync_data()?;
        self.shared.check_failure()
    }

    /// Checkpoints the WAL and frees its space, unless a view prevents that.
    pub(crate) fn truncate(&self) -> Result<()> {
        self.shared.checkpoint("TRUNCATE").map(drop)
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        if let Some((requests, thread)) = self.thread.take() {
            drop(requests);
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// Copies the WAL into the database, and ends with a checkpoint in `mode`. Returns false if a view was in the way.
    fn checkpoint(&self, mode: &str) -> Result<bool> {
        let checkpointer = lock(&self.checkpointer);
        self.check_failure()?;
        match self.copy_pages(&checkpointer, mode) {
            Err(error) if !matches!(error, Error::NoSpace { .. }) => {
                self.failure.get_or_init(|| error);
                self.check_failure().map(|()| false)
            }
            result => result,
        }
    }

    fn copy_pages(&self, checkpointer: &Connection, mode: &str) -> Result<bool> {
        let mut copied = 0;
        for _ in 0..PASSES_MAX {
            let wal = run(checkpointer, "PASSIVE")?;
            // SQLite leaves this to the pass that reaches the end, for which writes wait.
            self.database_file.sync_data()?;
            if wal.pages - wal.copied > OLD_VIEW_PAGES {
                return Ok(false);
            }
            if wal.copied - std::mem::replace(&mut copied, wal.copied) < FEW_PAGES {
                break;
            }
        }
        let _paused = lock(&self.writer);
        Ok(!run(checkpointer, mode)?.is_blocked)
    }

    fn check_failure(&self) -> Result<()> {
        match self.failure.get() {
            None => Ok(()),
            Some(Error::Corrupt { place, .. }) => Err(Error::corrupt(place.clone())),
            Some(error) => Err(Error::backend(format!("a checkpoint of {FILE} has failed: {error}"))),
        }
    }
}

/// The result of `PRAGMA wal_checkpoint`.
struct Progress {
    is_blocked: bool,
    /// The length of the WAL when the checkpoint began.
    pages: i64,
    copied: i64,
}

/// Runs a checkpoint. The mode `NOOP` only measures the WAL, and requires SQLite 3.51.
fn run(connection: &Connection, mode: &str) -> Result<Progress> {
    let mut pragma = connection.prepare_cached(&format!("PRAGMA wal_checkpoint({mode})")).map_err(translate)?;
    let progress =
        pragma.query_row([], |row| Ok(Progress { is_blocked: row.get(0)?, pages: row.get(1)?, copied: row.get(2)? }));
    progress.map_err(translate)
}
