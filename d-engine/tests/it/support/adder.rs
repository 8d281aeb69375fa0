//! A state machine with its own commands. It sums numbers in memory only, so the log is its only journal.

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use d_engine::state_machine::{ApplyResult, SnapshotChecksum};
use d_engine::{Entry, Error, LogId, SnapshotMetadata, StateMachine};

/// Every command is answered with the sum; a command that is no number adds nothing.
#[derive(Default)]
pub struct Adder {
    state: Mutex<State>,
    /// Answers queries, if not with the sum.
    answer: Option<fn() -> Result<Bytes, Error>>,
    due: Option<fn() -> Vec<Bytes>>,
}

#[derive(Default)]
struct State {
    sum: u64,
    commands: usize,
    last_applied: LogId,
}

impl Adder {
    /// One that answers queries like this.
    pub fn answering(answer: fn() -> Result<Bytes, Error>) -> Self {
        Self { answer: Some(answer), ..Self::default() }
    }

    /// One that proposes these commands while it leads.
    pub fn proposing(due: fn() -> Vec<Bytes>) -> Self {
        Self { due: Some(due), ..Self::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

#[async_trait]
impl StateMachine for Adder {
    fn start(&self) -> Result<(), Error> {
        Ok(())
    }
    fn stop(&self) -> Result<(), Error> {
        Ok(())
    }
    fn is_running(&self) -> bool {
        true
    }
    fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(None)
    }
    async fn apply_chunk(&self, chunk: Vec<Entry>) -> Result<(), Error> {
        self.apply(chunk).await.map(drop)
    }
    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>, Error> {
        let mut state = self.state();
        let apply = |entry: Entry| {
            if entry.index > state.last_applied.index {
                let number: Option<u64> = str::from_utf8(&entry.data).ok().and_then(|text| text.parse().ok());
                state.sum += number.unwrap_or(0);
                state.commands += 1;
                state.last_applied = entry.id();
            }
            ApplyResult::new(entry.index, state.sum.to_string())
        };
        Ok(chunk.into_iter().map(apply).collect())
    }
    fn read_at(&self, _: Bytes) -> Result<(Bytes, LogId), Error> {
        let state = self.state();
        let answer = self.answer.map_or_else(|| Ok(state.sum.to_string().into()), |answer| answer())?;
        Ok((answer, state.last_applied))
    }
    fn due(&self, _: Duration) -> Vec<Bytes> {
        self.due.map_or_else(Vec::new, |due| due())
    }
    fn len(&self) -> usize {
        self.state().commands
    }
    fn last_applied(&self) -> LogId {
        self.state().last_applied
    }
    fn snapshot_metadata(&self) -> Option<SnapshotMetadata> {
        None
    }
    async fn generate_snapshot_data(&self, _: PathBuf, _: LogId) -> Result<SnapshotChecksum, Error> {
        Err(Error::unsupported("snapshots"))
    }
    async fn apply_snapshot_from_file(&self, _: &SnapshotMetadata, _: PathBuf) -> Result<(), Error> {
        Err(Error::unsupported("snapshots"))
    }
    fn flush(&self) -> Result<(), Error> {
        Ok(())
    }
    async fn reset(&self) -> Result<(), Error> {
        *self.state() = State::default();
        Ok(())
    }
}
