//! An engine-independent description of a log directory's contents.

use std::path::{Path, PathBuf};

use d_engine::config::Engine;
use d_engine::file::{self, SegmentView, StateView};
use d_engine::storage::{BackendOptions, LogSummary};
use d_engine::{Error, HardState};

/// What a directory holds.
#[derive(Debug)]
pub(super) struct View {
    pub(super) dir: PathBuf,
    pub(super) engine: &'static str,
    pub(super) hard_state: Option<HardState>,
    /// `None` if the engine would refuse to open.
    pub(super) log: Option<LogSummary>,
    /// File engine only.
    pub(super) state: Option<StateView>,
    /// File engine only.
    pub(super) segments: Vec<SegmentView>,
    /// Empty: every entry was read and is sound.
    pub(super) damage: Vec<Error>,
}

impl View {
    pub(super) async fn read(engine: Engine, dir: &Path, options: &BackendOptions) -> Result<Self, Error> {
        match engine.backend() {
            Some(backend) if engine != Engine::File && !backend.is_volatile => {
                Self::of_copy(backend, dir, options).await
            }
            _ => Self::of_files(dir),
        }
    }

    /// Counts a damaged last batch as damage, although the log opens without it.
    pub(super) fn with_damaged_tail(mut self) -> Self {
        for segment in self.segments.iter().filter(|segment| segment.has_damaged_tail) {
            self.damage.push(Error::corrupt(format!(
                "{} after offset {}: the last batch is damaged, and may have been acknowledged. At its next start, the \
                 node discards the batch and stays out of elections until the other members have made up for it",
                segment.path.display(),
                segment.end.unwrap_or_default()
            )));
        }
        self
    }

    fn of_files(dir: &Path) -> Result<Self, Error> {
        let found = file::inspect(dir)?;
        Ok(Self {
            dir: dir.to_owned(),
            engine: "file",
            hard_state: found.hard_state,
            log: found.log,
            state: found.state,
            segments: found.segments,
            damage: found.damage,
        })
    }
}
