//! A database in miniature: a flush writes the buffered commands into an immutable table, and a snapshot links the tables.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use d_engine::state_machine::{Bytes, SnapshotChecksum, SnapshotView, async_trait};
use d_engine::storage::Scrubber;
use d_engine::{Entry, Error, LogId, Result, SnapshotMetadata, StateMachine};

/// Configures and observes the databases of a test.
#[derive(Default)]
pub(super) struct Control {
    pub(super) is_durable: bool,
    pub(super) has_checkpoints: bool,
    pub(super) has_endless_view: bool,
    /// Whether a scrub reads the tables, and so finds one that ends with `!`.
    pub(super) scrubs: bool,
    /// The same for a snapshot.
    pub(super) checks_snapshots: bool,
    /// The number of next snapshots that fail with `Corrupt` although the tables are intact.
    pub(super) passing_faults: AtomicUsize,
    pub(super) fails_flushes: AtomicBool,
    /// Held to stall flushes.
    pub(super) flush_gate: tokio::sync::Mutex<()>,
    /// Held to stall applying.
    pub(super) apply_gate: tokio::sync::Mutex<()>,
    pub(super) flushes: AtomicUsize,
    pub(super) snapshots: AtomicUsize,
    pub(super) installations: AtomicUsize,
}

pub(super) struct Tables {
    dir: PathBuf,
    control: Arc<Control>,
    /// The concatenated commands, and the last of them.
    state: Mutex<(String, LogId)>,
}

impl Tables {
    pub(super) fn open(dir: &Path, control: &Arc<Control>) -> Result<Self> {
        fs::create_dir_all(dir)?;
        Ok(Self { dir: dir.to_path_buf(), control: Arc::clone(control), state: Mutex::new(load(dir)?) })
    }

    fn write_table(&self) -> Result<()> {
        let (text, at) = &*self.state.lock().unwrap();
        let path = self.dir.join(format!("{:09}", at.index));
        if !path.exists() {
            fs::write(path, format!("{} {} {text:1000}", at.term, at.index))?;
        }
        Ok(())
    }

    fn read_tables(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        for entry in fs::read_dir(&self.dir)?.flatten() {
            let table = fs::read(entry.path())?;
            if table.ends_with(b"!") {
                return Err(Error::corrupt("a table is rotten"));
            }
            scrubber.pace(table.len())?;
        }
        Ok(())
    }

    fn link_into(&self, dir: &Path) -> Result<SnapshotChecksum> {
        self.write_table()?;
        link(&self.dir, &dir.join("db"))?;
        Ok(SnapshotChecksum::of(b"covers no contents"))
    }
}

pub(super) fn newest(dir: &Path) -> Option<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).max()
}

fn load(dir: &Path) -> Result<(String, LogId)> {
    let Some(path) = newest(dir) else { return Ok(Default::default()) };
    match fs::read_to_string(path)?.splitn(3, ' ').collect::<Vec<_>>()[..] {
        [term, index, text] => Ok((text.trim().to_owned(), LogId::new(term.parse().unwrap(), index.parse().unwrap()))),
        _ => Err(Error::corrupt("the table is unreadable")),
    }
}

fn link(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)?.flatten() {
        fs::hard_link(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}

#[async_trait]
impl StateMachine for Tables {
    async fn apply_chunk(&self, chunk: Vec<Entry>) -> Result<()> {
        drop(self.control.apply_gate.lock().await);
        let mut state = self.state.lock().unwrap();
        for entry in chunk {
            state.0 += std::str::from_utf8(&entry.data).unwrap();
            state.1 = entry.id();
        }
        Ok(())
    }
    fn last_applied(&self) -> LogId {
        self.state.lock().unwrap().1
    }
    fn machine_name(&self) -> Option<&str> {
        Some("tables")
    }
    fn read_at(&self, _: Bytes) -> Result<(Bytes, LogId)> {
        let (text, at) = self.state.lock().unwrap().clone();
        Ok((text.into(), at))
    }
    fn has_durable_state(&self) -> bool {
        self.control.is_durable
    }
    fn flush(&self) -> Result<()> {
        self.control.flushes.fetch_add(1, SeqCst);
        drop(self.control.flush_gate.blocking_lock());
        if self.control.fails_flushes.load(SeqCst) {
            Err(Error::backend("the flush failed"))
        } else {
            self.write_table()
        }
    }
    fn save_checkpoint(&self, dir: &Path) -> Result<SnapshotChecksum> {
        if self.control.has_checkpoints { self.link_into(dir) } else { Err(Error::unsupported("checkpoints")) }
    }
    fn begin_snapshot(&self) -> Result<Option<Box<dyn SnapshotView>>> {
        self.control.snapshots.fetch_add(1, SeqCst);
        Ok(self.control.has_endless_view.then(|| Box::new(Endless(self.last_applied())) as _))
    }
    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        if self.control.scrubs { self.read_tables(scrubber) } else { Ok(()) }
    }
    async fn generate_snapshot_data(&self, dir: PathBuf, _: LogId) -> Result<SnapshotChecksum> {
        if self.control.passing_faults.fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok() {
            return Err(Error::corrupt("a read has failed"));
        }
        if self.control.checks_snapshots {
            self.read_tables(&mut ())?;
        }
        self.link_into(&dir)
    }
    async fn apply_snapshot_from_file(&self, _: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        self.control.installations.fetch_add(1, SeqCst);
        *self.state.lock().unwrap() = load(&path.join("db"))?;
        fs::remove_dir_all(&self.dir)?;
        link(&path.join("db"), &self.dir)
    }
}

struct Endless(LogId);

impl SnapshotView for Endless {
    fn last_applied(&self) -> LogId {
        self.0
    }
    fn write(self: Box<Self>, dir: &Path) -> Result<SnapshotChecksum> {
        self.write_cancellable(dir, &|| false)
    }
    fn write_cancellable(self: Box<Self>, _: &Path, is_cancelled: &dyn Fn() -> bool) -> Result<SnapshotChecksum> {
        while !is_cancelled() {
            std::thread::sleep(Duration::from_millis(5));
        }
        Err(Error::backend("cancelled"))
    }
}
