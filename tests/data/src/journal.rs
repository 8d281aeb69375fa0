//! The state machine that wrote `releases/8fc0e7f/custom-machine.tar.zst`.
//!
//! It concatenates its commands. It saves its state only in `flush`, and its snapshot is one file.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use d_engine::state_machine::{
    ApplyResult, Bytes, Entry, Error, LogId, Result, SnapshotChecksum, SnapshotMetadata, StateMachine, async_trait,
};

pub struct Journal {
    file: PathBuf,
    state: Mutex<(Vec<u8>, LogId)>,
}

impl Journal {
    pub fn open(dir: &Path) -> Self {
        let file = dir.join("state/journal");
        let saved = fs::read(&file).map(|bytes| serde_json::from_slice(&bytes).unwrap());
        let (text, index, term) = saved.unwrap_or_default();
        Self { file, state: Mutex::new((text, LogId { index, term })) }
    }
}

#[async_trait]
impl StateMachine for Journal {
    fn machine_name(&self) -> Option<&str> {
        Some("journal")
    }

    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>> {
        let (text, applied) = &mut *self.state.lock().unwrap();
        let append = |entry: Entry| {
            if entry.index > applied.index {
                text.extend_from_slice(&entry.data);
                *applied = entry.id();
            }
            ApplyResult::new(entry.index, Bytes::new())
        };
        Ok(chunk.into_iter().map(append).collect())
    }

    fn last_applied(&self) -> LogId {
        self.state.lock().unwrap().1
    }

    fn read_at(&self, _query: Bytes) -> Result<(Bytes, LogId)> {
        let (text, applied) = self.state.lock().unwrap().clone();
        Ok((text.into(), applied))
    }

    fn flush(&self) -> Result<()> {
        let (text, applied) = &*self.state.lock().unwrap();
        fs::create_dir_all(self.file.parent().unwrap())?;
        Ok(fs::write(&self.file, serde_json::to_vec(&(text, applied.index, applied.term)).unwrap())?)
    }

    async fn generate_snapshot_data(&self, dir: PathBuf, _last_included: LogId) -> Result<SnapshotChecksum> {
        let (text, _) = &*self.state.lock().unwrap();
        fs::write(dir.join("journal.txt"), text)?;
        Ok(SnapshotChecksum::of(text))
    }

    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        let text = fs::read(path)?;
        if SnapshotChecksum::of(&text) != metadata.checksum {
            return Err(Error::corrupt("the snapshot's checksum differs"));
        }
        *self.state.lock().unwrap() = (text, metadata.last_included);
        self.flush()
    }
}
