//! Stores and state machines that fail, panic or hang where a test wants them to.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use d_engine::state_machine::SnapshotChecksum;
use d_engine::storage::{LogStore, MetaStore, StorageEngine};
use d_engine::{Entry, Error, HardState, KvStateMachine, LogId, SnapshotMetadata, StateMachine};

/// Calls at which a test can interfere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Append,
    SyncLog,
    PurgeLog,
    /// A read of old entries for a follower.
    ReadLog,
    SaveHardState,
    Apply,
    InstallSnapshot,
    SyncMachine,
    StopMachine,
}

/// What a test does to its stores.
#[async_trait]
pub trait Fault: Send + Sync + 'static {
    /// Before each step; with an error, or a panic, the step does not happen.
    fn at(&self, step: Step) -> Result<(), Error>;

    /// Before `at`, in steps of the log: the disk may hang.
    async fn hang(&self, _step: Step) {}

    /// How long the state machine takes to apply each entry.
    fn entry_time(&self) -> Duration {
        Duration::ZERO
    }

    /// What the state machine promises.
    fn machine_never_waits(&self) -> bool {
        false
    }
}

/// A store or a state machine with faults.
pub struct Faulty<T, F> {
    pub inner: Arc<T>,
    pub fault: Arc<F>,
}

impl<T, F: Fault> Faulty<T, F> {
    async fn reach(&self, step: Step) -> Result<(), Error> {
        self.fault.hang(step).await;
        self.fault.at(step)
    }
}

/// A storage engine with faults. It counts as durable whatever it keeps its data on.
pub struct FaultyEngine<E, F> {
    pub engine: E,
    pub fault: Arc<F>,
}

impl<E: StorageEngine, F: Fault> StorageEngine for FaultyEngine<E, F> {
    type LogStore = Faulty<E::LogStore, F>;
    type MetaStore = Faulty<E::MetaStore, F>;

    fn log_store(&self) -> Arc<Self::LogStore> {
        Arc::new(Faulty { inner: self.engine.log_store(), fault: Arc::clone(&self.fault) })
    }
    fn meta_store(&self) -> Arc<Self::MetaStore> {
        Arc::new(Faulty { inner: self.engine.meta_store(), fault: Arc::clone(&self.fault) })
    }
}

#[async_trait]
impl<T: LogStore, F: Fault> LogStore for Faulty<T, F> {
    async fn persist_entries(&self, entries: Vec<Entry>) -> Result<(), Error> {
        self.reach(Step::Append).await?;
        self.inner.persist_entries(entries).await
    }
    async fn entry(&self, index: u64) -> Result<Option<Entry>, Error> {
        self.inner.entry(index).await
    }
    async fn get_entries(&self, range: RangeInclusive<u64>) -> Result<Vec<Entry>, Error> {
        self.inner.get_entries(range).await
    }
    async fn read_limited(&self, range: RangeInclusive<u64>, max_bytes: usize) -> Result<Vec<Entry>, Error> {
        self.reach(Step::ReadLog).await?;
        self.inner.read_limited(range, max_bytes).await
    }
    async fn purge(&self, up_to: LogId) -> Result<(), Error> {
        self.reach(Step::PurgeLog).await?;
        self.inner.purge(up_to).await
    }
    async fn truncate(&self, from_index: u64) -> Result<(), Error> {
        self.inner.truncate(from_index).await
    }
    async fn flush(&self) -> Result<(), Error> {
        self.reach(Step::SyncLog).await?;
        self.inner.flush().await
    }
    async fn reset(&self) -> Result<(), Error> {
        self.inner.reset().await
    }
    fn last_index(&self) -> u64 {
        self.inner.last_index()
    }
    fn purged(&self) -> LogId {
        self.inner.purged()
    }
}

impl<T: MetaStore, F: Fault> MetaStore for Faulty<T, F> {
    fn save_hard_state(&self, state: &HardState) -> Result<(), Error> {
        self.fault.at(Step::SaveHardState)?;
        self.inner.save_hard_state(state)
    }
    fn load_hard_state(&self) -> Result<Option<HardState>, Error> {
        self.inner.load_hard_state()
    }
}

#[async_trait]
impl<F: Fault> StateMachine for Faulty<KvStateMachine, F> {
    fn wrapped(&self) -> Option<&dyn StateMachine> {
        Some(&*self.inner)
    }
    fn stop(&self) -> Result<(), Error> {
        self.fault.at(Step::StopMachine)?;
        self.inner.stop()
    }
    async fn apply_chunk(&self, chunk: Vec<Entry>) -> Result<(), Error> {
        self.fault.at(Step::Apply)?;
        self.inner.apply_chunk(chunk).await
    }
    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<d_engine_core::ApplyResult>, Error> {
        self.fault.at(Step::Apply)?;
        std::thread::sleep(self.fault.entry_time() * chunk.len() as u32);
        self.inner.apply(chunk).await
    }
    fn never_waits(&self) -> bool {
        self.fault.machine_never_waits()
    }
    fn last_applied(&self) -> LogId {
        self.inner.last_applied()
    }
    async fn generate_snapshot_data(&self, dir: PathBuf, last_included: LogId) -> Result<SnapshotChecksum, Error> {
        self.inner.generate_snapshot_data(dir, last_included).await
    }
    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<(), Error> {
        self.fault.at(Step::InstallSnapshot)?;
        self.inner.apply_snapshot_from_file(metadata, path).await
    }
    fn flush(&self) -> Result<(), Error> {
        self.fault.at(Step::SyncMachine)?;
        self.inner.flush()
    }
}
