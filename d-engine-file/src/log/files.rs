//! State shared by the log's callers and its background thread: the state file, the synced position and the first
//! failure.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};

use d_engine_core::sync::lock;
use d_engine_core::{Error, Result, Scrubber, Severity};

use crate::format::segment::Position;
use crate::log::state::LogState;
use crate::log::wal::WalDir;
use crate::slot_file::SlotFile;
use crate::vfs::VfsFile;

#[derive(Debug)]
pub(crate) struct LogFiles {
    pub(crate) wal: WalDir,
    state: Mutex<(LogState, SlotFile)>,
    /// [`SlotFile::is_in_doubt`] of the state file, readable while it is being saved.
    is_in_doubt: AtomicBool,
    /// Held during an fsync. The kernel reports an error only once, but every caller that waits for the fsync must see
    /// it.
    syncing: Mutex<()>,
    /// Everything before it is durable.
    synced: Mutex<Position>,
    failure: OnceLock<String>,
}

impl LogFiles {
    pub(crate) fn new(wal: WalDir, state: LogState, file: SlotFile, synced: Position) -> Self {
        Self {
            wal,
            state: Mutex::new((state, file)),
            is_in_doubt: AtomicBool::new(false),
            syncing: Mutex::new(()),
            synced: Mutex::new(synced),
            failure: OnceLock::new(),
        }
    }

    /// Fails if an earlier write or fsync has failed.
    pub(crate) fn check(&self) -> Result<()> {
        match self.failure.get() {
            None => Ok(()),
            Some(why) => Err(Error::Poisoned { why: why.clone() }),
        }
    }

    /// Makes every later write fail, because the contents of the disk are now unknown.
    pub(crate) fn poison(&self, error: Error) -> Error {
        let _ = self.failure.set(error.to_string());
        error
    }

    /// Calls [`LogFiles::poison`], unless the operation was refused before it changed anything.
    pub(crate) fn fail(&self, error: Error) -> Error {
        if error.severity() == Severity::Retryable { error } else { self.poison(error) }
    }

    pub(crate) fn synced(&self) -> Position {
        *lock(&self.synced)
    }

    /// Makes `file`, the segment of `target`, durable up to `target`. Callers whose target is already durable skip the
    /// fsync.
    pub(crate) fn sync(&self, file: &dyn VfsFile, target: Position) -> Result<()> {
        let _one_at_a_time = lock(&self.syncing);
        self.check()?;
        if self.synced() >= target {
            return Ok(());
        }
        file.sync_data().map_err(|error| {
            let path = self.wal.segment_path(target.segment);
            self.poison(Error::io(format!("syncing {} up to offset {}", path.display(), target.offset), error))
        })?;
        self.set_synced(target);
        Ok(())
    }

    /// Advances the synced position. It never decreases: an fsync of an older segment may finish after a newer one is
    /// created.
    pub(crate) fn set_synced(&self, position: Position) {
        let mut synced = lock(&self.synced);
        *synced = synced.max(position);
    }

    /// Saves the state again if an earlier save was refused halfway, because the file may then record a different start
    /// of the log. Call this before any write that must survive a crash.
    pub(crate) fn settle_state(&self) -> Result<()> {
        if self.is_in_doubt.load(Ordering::Acquire) { self.save_state(|_| {}) } else { Ok(()) }
    }

    /// Poisons the store if `file`, the active segment, has been deleted.
    pub(crate) fn check_there(&self, segment: u64, file: &dyn VfsFile) {
        if file.is_removed().unwrap_or(false) {
            self.poison(crate::removed(&self.wal.segment_path(segment)));
        }
    }

    /// Durably updates the state file, always including the current synced position. After a `NoSpace` error, nothing
    /// has changed.
    pub(crate) fn save_state(&self, change: impl FnOnce(&mut LogState)) -> Result<()> {
        let mut guard = lock(&self.state);
        self.check()?;
        let mut state = guard.0;
        state.synced = state.synced.max(self.synced());
        change(&mut state);
        if state == guard.0 && !guard.1.is_in_doubt() {
            return Ok(());
        }
        let saved = guard.1.save(&state.encode());
        self.is_in_doubt.store(guard.1.is_in_doubt(), Ordering::Release);
        saved.map_err(|error| self.fail(error))?;
        guard.0 = state;
        Ok(())
    }

    pub(crate) fn scrub_state(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        if lock(&self.state).1.damaged_slot()?.is_some() {
            scrubber.pause()?;
        }
        let repaired = {
            let guard = lock(&self.state);
            self.check()?;
            guard.1.scrub().map_err(|error| self.fail(error))?
        };
        repaired.into_iter().for_each(|damage| scrubber.repaired(damage));
        Ok(())
    }

    /// The contents of the state file.
    pub(crate) fn state(&self) -> LogState {
        lock(&self.state).0
    }

    pub(crate) fn uuid(&self) -> u128 {
        lock(&self.state).0.uuid
    }
}
