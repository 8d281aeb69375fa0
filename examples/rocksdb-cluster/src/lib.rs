//! A replicated store of JSON documents with an index of their tags: a [`StateMachine`] that owns a RocksDB database.

pub mod command;
mod database;
mod generations;
mod reclaim;
mod replica;
mod transaction;
mod view;

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use d_engine::state_machine::{
    ApplyResult, Bytes, CommandInfo, DigestView, Entry, Error, LogId, Result, SnapshotChecksum, SnapshotMetadata,
    StateMachine, async_trait,
};
use d_engine::storage::Scrubber;

use command::{Change, Query, VERSION, Write};
use database::Progress;
use generations::{Generation, Generations};
pub use replica::Replica;
use transaction::Transaction;
pub use view::View;

/// The subdirectory of a snapshot that holds the checkpoint. RocksDB must create it.
const CHECKPOINT: &str = "db";

/// The documents of one node.
pub struct Documents(Arc<Shared>);

struct Shared {
    /// Locked during a write, so that a reader sees the data and the progress at the same entry.
    current: RwLock<Generation>,
    generations: Generations,
    version: u32,
}

impl Documents {
    /// Opens the store in `dir`, or creates it.
    ///
    /// # Errors
    /// If the store is in use or damaged, or cannot be written.
    pub fn open(dir: &Path) -> Result<Self> {
        Self::open_version(dir, VERSION)
    }

    /// Like [`open`](Self::open), but knows only the commands of `version`, so that one build can rehearse an upgrade.
    ///
    /// # Errors
    /// Also if there is no such version.
    pub fn open_version(dir: &Path, version: u32) -> Result<Self> {
        if !(1..=VERSION).contains(&version) {
            return Err(Error::invalid(format!("the document store has the versions 1 to {VERSION}, not {version}")));
        }
        let generations = Generations::lock(dir)?;
        Ok(Self(Arc::new(Shared { current: RwLock::new(generations.open_latest()?), generations, version })))
    }

    /// Returns this replica's current state, which may be behind the cluster's.
    pub fn view(&self) -> View {
        let (database, progress) = &*self.0.current.read().unwrap_or_else(PoisonError::into_inner);
        View::new(Arc::clone(database), *progress)
    }

    fn current(&self) -> Generation {
        self.0.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn switch_to(&self, new: Generation) {
        let (old, _) = self.current();
        *self.0.current.write().unwrap_or_else(PoisonError::into_inner) = new;
        old.remove_when_closed();
    }
}

#[async_trait]
impl StateMachine for Documents {
    fn machine_name(&self) -> Option<&str> {
        Some("documents")
    }

    fn machine_version(&self) -> u32 {
        self.0.version
    }

    fn describe_command(&self, command: &[u8]) -> Result<CommandInfo> {
        let Write { change, .. } = Write::decode(command, self.0.version)?;
        Ok(CommandInfo::new().adding_data(!matches!(change, Change::Delete)).needing_version(change.version()))
    }

    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>> {
        if !chunk.is_sorted_by(|one, next| one.index < next.index) {
            return Err(Error::invalid("the indexes of a chunk must increase"));
        }
        let (database, progress) = self.current();
        let mut transaction = Transaction::new(&database, progress);
        let mut results = Vec::new();
        for entry in &chunk {
            results.push(ApplyResult::new(entry.index, transaction.apply(entry, self.0.version)?));
        }
        let (_, progress) = &mut *self.0.current.write().unwrap_or_else(PoisonError::into_inner);
        *progress = transaction.commit()?;
        Ok(results)
    }

    fn last_applied(&self) -> LogId {
        self.current().1.applied
    }

    fn read_at(&self, query: Bytes) -> Result<(Bytes, LogId)> {
        let view = self.view();
        let response = match Query::decode(&query)? {
            Query::Get(id) => view.get(id)?.unwrap_or_default(),
            Query::Find { tag, after, limit } => command::to_json(&view.find(&tag, &after, limit)?),
            Query::Count => command::to_json(&view.count()),
        };
        Ok((response.into(), view.applied()))
    }

    fn get(&self, id: &[u8]) -> Result<Option<Vec<u8>>> {
        self.view().get(id)
    }

    fn has_durable_state(&self) -> bool {
        true
    }

    fn flush(&self) -> Result<()> {
        self.0.generations.check()?;
        self.current().0.flush()
    }

    async fn generate_snapshot_data(&self, dir: PathBuf, last_included: LogId) -> Result<SnapshotChecksum> {
        let (database, Progress { applied, .. }) = self.current();
        if last_included != applied {
            return Err(Error::invalid(format!("the state is at entry {applied}, not {last_included}")));
        }
        database.checkpoint(&dir.join(CHECKPOINT))?;
        checksum(&dir.join(CHECKPOINT))
    }

    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        let checkpoint = path.join(CHECKPOINT);
        if checksum(&checkpoint)? != metadata.checksum {
            return Err(Error::corrupt(format!("{}: checksum mismatch", checkpoint.display())));
        }
        self.switch_to(self.0.generations.install(&checkpoint, metadata.last_included)?);
        Ok(())
    }

    fn begin_digest(&self) -> Result<Option<Box<dyn DigestView>>> {
        Ok(Some(Box::new(self.view())))
    }

    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        // RocksDB verifies the checksum of each block that it reads.
        self.view().for_each_pair(|_, key, value| scrubber.pace(key.len() + value.len()))
    }

    fn reclaim_space(&self, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        self.current().0.reclaim_space(is_cancelled)
    }

    fn len(&self) -> usize {
        self.current().1.documents as usize
    }

    async fn reset(&self) -> Result<()> {
        self.switch_to(self.0.generations.create_empty()?);
        Ok(())
    }
}

/// Hashes the names and sizes of a checkpoint's files. The node hashes their contents.
fn checksum(checkpoint: &Path) -> Result<SnapshotChecksum> {
    let mut lines = Vec::new();
    for file in std::fs::read_dir(checkpoint)? {
        let file = file?;
        lines.push(format!("{} {}\n", file.file_name().display(), file.metadata()?.len()));
    }
    lines.sort();
    Ok(SnapshotChecksum::of(lines.concat().as_bytes()))
}
