//! The state machine that wrote `releases/fee3edb/custom-machine.tar.zst`.
//!
//! It concatenates its commands. Its snapshot is a directory with a hard link to its saved state.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use d_engine::state_machine::{
    ApplyResult, Bytes, Entry, Error, LogId, Result, SnapshotChecksum, SnapshotMetadata, StateMachine, async_trait,
};

/// What the node keeps when it takes a snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Keeps {
    Directory,
    Position,
    Checkpoint,
}

pub struct Notebook {
    file: PathBuf,
    keeps: Keeps,
    state: Mutex<(Vec<u8>, LogId)>,
}

impl Notebook {
    pub fn open(dir: &Path, keeps: Keeps) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let file = dir.join("notebook");
        let state = if file.exists() { decode(&fs::read(&file)?) } else { Default::default() };
        Ok(Self { file, keeps, state: Mutex::new(state) })
    }

    /// Replaces the file, because a snapshot may share the old one.
    fn save(&self, (text, applied): &(Vec<u8>, LogId)) -> Result<()> {
        let new = self.file.with_extension("new");
        fs::write(&new, serde_json::to_vec(&(text, applied.index, applied.term)).unwrap())?;
        Ok(fs::rename(new, &self.file)?)
    }

    /// Besides the state, a snapshot has an empty file and an empty directory.
    fn link_into(&self, dir: &Path) -> Result<SnapshotChecksum> {
        let state = self.state.lock().unwrap();
        self.save(&state)?;
        fs::create_dir_all(dir.join("pages/spare"))?;
        fs::write(dir.join("cover"), "")?;
        fs::hard_link(&self.file, dir.join("pages/notebook"))?;
        Ok(SnapshotChecksum::of(&fs::read(&self.file)?))
    }
}

fn decode(saved: &[u8]) -> (Vec<u8>, LogId) {
    let (text, index, term) = serde_json::from_slice(saved).unwrap();
    (text, LogId { index, term })
}

#[async_trait]
impl StateMachine for Notebook {
    fn machine_name(&self) -> Option<&str> {
        Some("notebook")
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
        self.save(&self.state.lock().unwrap())
    }

    fn has_durable_state(&self) -> bool {
        self.keeps != Keeps::Directory
    }

    fn save_checkpoint(&self, dir: &Path) -> Result<SnapshotChecksum> {
        match self.keeps {
            Keeps::Checkpoint => self.link_into(dir),
            Keeps::Directory | Keeps::Position => Err(Error::unsupported("this notebook has no checkpoints")),
        }
    }

    async fn generate_snapshot_data(&self, dir: PathBuf, _last_included: LogId) -> Result<SnapshotChecksum> {
        self.link_into(&dir)
    }

    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        let saved = fs::read(path.join("pages/notebook"))?;
        let is_complete = path.join("cover").is_file() && path.join("pages/spare").is_dir();
        if !is_complete || SnapshotChecksum::of(&saved) != metadata.checksum {
            return Err(Error::corrupt("the snapshot differs from the one that was written"));
        }
        *self.state.lock().unwrap() = decode(&saved);
        self.flush()
    }
}
