//! No false alarms: the minimal state machines in the manual of version 0.3.1 keep the contract.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use d_engine_core::*;
use d_engine_test_suite::state_machine_test::{InMemoryBuilder, StateMachineBuilder, StateMachineTestSuite};

struct Counter {
    file: PathBuf,
    state: Mutex<(u64, LogId)>,
}

impl Counter {
    fn open(file: PathBuf) -> Result<Self> {
        let state = if file.exists() { read(&file)? } else { Default::default() };
        Ok(Self { file, state: Mutex::new(state) })
    }
}

/// Encodes the count and the ID of the last applied entry, followed by a checksum.
fn encode((count, applied): (u64, LogId)) -> Vec<u8> {
    let mut bytes = [count, applied.term, applied.index].map(u64::to_le_bytes).concat();
    bytes.extend_from_slice(SnapshotChecksum::of(&bytes).as_ref());
    bytes
}

fn read(path: &Path) -> Result<(u64, LogId)> {
    let bytes = fs::read(path)?;
    let mut reader = Reader::new(&bytes, "the counter");
    let state = (reader.u64()?, LogId::new(reader.u64()?, reader.u64()?));
    if bytes == encode(state) { Ok(state) } else { Err(Error::corrupt("counter checksum mismatch")) }
}

/// Replaces the file atomically: a crash leaves either the old or the new version.
fn write(path: &Path, state: (u64, LogId)) -> Result<()> {
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(&encode(state))?;
    file.sync_all()?;
    fs::rename(new, path)?;
    Ok(File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()?)
}

#[async_trait]
impl StateMachine for Counter {
    async fn apply(&self, commands: Vec<Entry>) -> Result<Vec<ApplyResult>> {
        if !commands.is_sorted_by(|one, next| one.index < next.index) {
            return Err(Error::invalid("the indexes do not increase"));
        }
        let mut state = self.state.lock().unwrap();
        let count = |entry: Entry| {
            // After a restart, skip replayed entries that the file already reflects.
            if entry.index > state.1.index {
                *state = (state.0 + 1, entry.id());
            }
            ApplyResult::new(entry.index, state.0.to_string())
        };
        Ok(commands.into_iter().map(count).collect())
    }
    fn last_applied(&self) -> LogId {
        self.state.lock().unwrap().1
    }
    fn machine_name(&self) -> Option<&str> {
        Some("counter")
    }
    fn read_at(&self, _query: Bytes) -> Result<(Bytes, LogId)> {
        let (count, applied) = *self.state.lock().unwrap();
        Ok((count.to_string().into(), applied))
    }
    fn len(&self) -> usize {
        self.state.lock().unwrap().0 as usize
    }
    fn flush(&self) -> Result<()> {
        write(&self.file, *self.state.lock().unwrap())
    }
    async fn generate_snapshot_data(&self, dir: PathBuf, last_included: LogId) -> Result<SnapshotChecksum> {
        let state = *self.state.lock().unwrap();
        if state.1 != last_included {
            return Err(Error::invalid(format!("the last applied entry is {}", state.1)));
        }
        write(&dir.join("counter"), state)?;
        Ok(SnapshotChecksum::of(&encode(state)))
    }
    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        let bytes = fs::read(&path)?;
        if (bytes.len() as u64, SnapshotChecksum::of(&bytes)) != (metadata.size, metadata.checksum) {
            return Err(Error::corrupt("snapshot checksum mismatch"));
        }
        let new = read(&path)?;
        let mut state = self.state.lock().unwrap();
        write(&self.file, new)?;
        *state = new;
        Ok(())
    }
}

/// Tells the laws how to open a counter in this file, and what its commands are.
struct CounterIn(PathBuf);

#[async_trait]
impl StateMachineBuilder for CounterIn {
    async fn build(&self) -> Result<Arc<dyn StateMachine>> {
        Ok(Arc::new(Counter::open(self.0.clone())?))
    }
    async fn cleanup(&self) -> Result<()> {
        write(&self.0, Default::default())
    }
    fn command(&self, n: u64) -> Bytes {
        n.to_string().into()
    }
}

#[tokio::test]
async fn a_counter_in_a_file_passes() {
    let dir = tempfile::tempdir().unwrap();
    let builder = CounterIn(dir.path().join("counter"));
    StateMachineTestSuite::run_all_tests_with(builder, &crate::Child::none()).await.unwrap();
}

struct Trusting(u64);

impl InMemoryState for Trusting {
    fn apply(&mut self, command: &[u8]) -> Bytes {
        self.0 += command.len() as u64;
        self.query(b"")
    }
    fn query(&self, _question: &[u8]) -> Bytes {
        self.0.to_string().into()
    }
    fn save(&self) -> Vec<u8> {
        self.0.to_le_bytes().to_vec()
    }
    fn restore(saved: &[u8]) -> Result<Self> {
        Ok(Self(u64::from_le_bytes(saved.try_into().unwrap())))
    }
}

#[tokio::test]
async fn a_state_that_trusts_its_snapshots_passes() {
    let builder = InMemoryBuilder::new(|| Trusting(0), |n| n.to_string().into(), "count");
    crate::machine_laws::random_histories_match_the_model(&builder).await.unwrap();
}
