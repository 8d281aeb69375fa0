//! Named counters: a complete [`StateMachine`] whose state is on disk.
//!
//! A command is the name of a counter to increment, and a query is the name of one to read. Both respond with the count. The empty
//! name cannot be incremented, and reads the total of all counters.

pub mod cluster;
mod view;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};

use d_engine::state_machine::{
    ApplyResult, Bytes, ChecksumWriter, Entry, Error, LogId, Reader, Result, SnapshotChecksum, SnapshotMetadata,
    SnapshotView, StateMachine, async_trait,
};
use d_engine::storage::{KvStore, Scrubber, WriteBatch};
use d_engine_types::snapshot::SnapshotReader;

use view::Views;

/// The key of the [`Progress`]. The key of a counter is [`COUNTER`], followed by its name.
const PROGRESS: &[u8] = b"progress";
const COUNTER: &[u8] = b"counter/";
const NAME_BYTES_MAX: usize = 256;

/// The counters, in a database with atomic batches.
pub struct Counters<S> {
    store: Arc<S>,
    views: Views,
    /// A copy of the stored progress. It is locked during a write, so that a query sees both at the same entry.
    progress: RwLock<Progress>,
}

impl<S: KvStore> Counters<S> {
    /// Resumes from the contents of `store`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn new(store: S) -> Result<Self> {
        Ok(Self { progress: RwLock::new(Progress::load(&store)?), store: Arc::new(store), views: Views::default() })
    }

    fn count(&self, name: &[u8]) -> Result<u64> {
        self.store.get(&key(name))?.map_or(Ok(0), |stored| number(&stored))
    }

    fn view(&self) -> Box<dyn SnapshotView> {
        let progress = self.progress.read().unwrap_or_else(PoisonError::into_inner);
        self.views.open(self.store.clone(), progress.applied)
    }

    fn replace(&self, pairs: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
        let mut progress = self.progress.write().unwrap_or_else(PoisonError::into_inner);
        self.views.before_replace()?;
        self.store.replace_all(pairs)?;
        *progress = Progress::load(&*self.store)?;
        Ok(())
    }
}

#[async_trait]
impl<S: KvStore> StateMachine for Counters<S> {
    fn machine_name(&self) -> Option<&str> {
        Some("counters")
    }

    fn check_command(&self, name: &[u8]) -> Result<()> {
        match name.len() {
            1..=NAME_BYTES_MAX => Ok(()),
            _ => Err(Error::invalid(format!("the name of a counter must be 1 to {NAME_BYTES_MAX} bytes long"))),
        }
    }

    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>> {
        if !chunk.is_sorted_by(|one, next| one.index < next.index) {
            return Err(Error::invalid("the indexes of a chunk must increase"));
        }
        let mut progress = self.progress.write().unwrap_or_else(PoisonError::into_inner);
        let (mut next, mut changed, mut results) = (*progress, BTreeMap::new(), Vec::new());
        for entry in &chunk {
            let mut response = Bytes::new();
            if entry.index > next.applied.index {
                next.applied = entry.id();
                // The leader has accepted the command, so it comes from a newer version. Skipping it would fork the state.
                self.check_command(&entry.data).map_err(|error| Error::unsupported(error.to_string()))?;
                let count = changed.get(&entry.data).copied().map_or_else(|| self.count(&entry.data), Ok)? + 1;
                changed.insert(&entry.data, count);
                next.total += 1;
                response = encode(&[count]);
            }
            results.push(ApplyResult::new(entry.index, response));
        }
        // One batch, so that a crash cannot separate the effects from the applied index. The Raft log makes an fsync unnecessary.
        let mut batch = WriteBatch::new();
        for (name, count) in changed {
            self.views.before_put(&key(name))?;
            batch.put(key(name), encode(&[count]));
        }
        self.views.before_put(PROGRESS)?;
        batch.put(PROGRESS, encode(&[next.applied.term, next.applied.index, next.total]));
        self.store.write(batch)?;
        *progress = next;
        Ok(results)
    }

    fn last_applied(&self) -> LogId {
        self.progress.read().unwrap_or_else(PoisonError::into_inner).applied
    }

    fn read_at(&self, name: Bytes) -> Result<(Bytes, LogId)> {
        let progress = self.progress.read().unwrap_or_else(PoisonError::into_inner);
        let count = if name.is_empty() { progress.total } else { self.count(&name)? };
        Ok((encode(&[count]), progress.applied))
    }

    fn get(&self, name: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.store.get(&key(name))?.map(Vec::from))
    }

    fn begin_snapshot(&self) -> Result<Option<Box<dyn SnapshotView>>> {
        Ok(Some(self.view()))
    }

    async fn generate_snapshot_data(&self, dir: PathBuf, last_included: LogId) -> Result<SnapshotChecksum> {
        let view = self.view();
        if last_included != view.last_applied() {
            return Err(Error::invalid(format!("the state is at entry {}, not {last_included}", view.last_applied())));
        }
        view.write(&dir)
    }

    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        let mut hashed = ChecksumWriter::new(io::sink());
        let size = io::copy(&mut File::open(&path)?, &mut hashed)?;
        if (size, hashed.finish().1) != (metadata.size, metadata.checksum) {
            return Err(Error::corrupt(format!("{}: checksum mismatch", path.display())));
        }
        let mut reader = SnapshotReader::new(File::open(&path)?)?;
        if reader.header().last_included != metadata.last_included {
            return Err(Error::invalid(format!("{} is the snapshot of another entry", path.display())));
        }
        self.replace(&mut reader)
    }

    fn flush(&self) -> Result<()> {
        self.store.flush()
    }

    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        self.store.scrub(scrubber)
    }

    // Only the laws call the remaining methods.

    fn len(&self) -> usize {
        self.progress.read().unwrap_or_else(PoisonError::into_inner).total as usize
    }

    async fn reset(&self) -> Result<()> {
        self.replace(&mut std::iter::empty())
    }
}

/// The last applied entry, and the total of all counters as of it.
#[derive(Clone, Copy, Default)]
struct Progress {
    applied: LogId,
    total: u64,
}

impl Progress {
    fn load(store: &impl KvStore) -> Result<Self> {
        let Some(stored) = store.get(PROGRESS)? else { return Ok(Self::default()) };
        let mut reader = Reader::new(&stored, "progress");
        Ok(Self { applied: LogId::new(reader.u64()?, reader.u64()?), total: reader.u64()? })
    }
}

/// Decodes a count.
///
/// # Errors
/// If `bytes` is too short.
pub fn number(bytes: &[u8]) -> Result<u64> {
    Reader::new(bytes, "count").u64()
}

fn encode(numbers: &[u64]) -> Bytes {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

fn key(name: &[u8]) -> Vec<u8> {
    [COUNTER, name].concat()
}
