//! Finds room for the jobs that write a copy of the state: measures their volumes, gives up the spare snapshot, and asks the [`Budget`].
//!
//! Every method here may block.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Instant;

use d_engine_core::space::{Volume, check_optional_copy};
use d_engine_core::{KeyValueCounts, Result, StateMachine, platform};

use super::{DATA, INSTALLING, RECEIVING, SnapshotStore};
use crate::damage::is_disk_full;
use crate::space::budget::{Budget, Demand, Size};
use crate::util::fs::{parent, size_on_disk};
use crate::util::sync::lock;

/// With `snapshot.kept` above its default, the operator wants the old snapshots.
const KEPT_MAX: usize = 2;

/// A job that writes a copy of the state.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Job {
    /// Writes a snapshot of this node's state.
    Build(Size),
    /// Writes the file of a store that keeps its data in memory.
    Flush(Size),
    /// Receives a snapshot, and loads it into a new store next to the old one.
    Install { file_bytes: u64, store_bytes: u64 },
}

#[derive(Default)]
pub(super) struct Budgets {
    build: Mutex<Budget>,
    flush: Mutex<Budget>,
    install: Mutex<Budget>,
}

impl SnapshotStore {
    /// Has `machine` rewrite its own files without the deleted data, if they fit.
    pub(crate) fn release_space_of(&self, machine: &dyn StateMachine) -> Result<()> {
        match self.saved_copy(machine) {
            None => machine.release_space(),
            Some((_, size)) => self.with_room(Job::Flush(size), || machine.release_space()),
        }
    }

    /// Flushes `machine` at shutdown. For a store in memory, that writes a copy of the state which only speeds up the next start, so it
    /// is skipped unless it leaves the margins free.
    pub(crate) fn flush_at_shutdown(&self, machine: &dyn StateMachine) -> Result<()> {
        if let Some((dir, size)) = self.saved_copy(machine)
            && let Err(error) = check_optional_copy(size.expected, size_on_disk(&dir), &dir)
        {
            tracing::info!(%error, "skipping the last flush; the next start restores the state from the log");
            return Ok(());
        }
        machine.flush()
    }

    /// The size of the copy on disk of a state that is kept in memory; 0 for any other state.
    pub(crate) fn saved_copy_bytes(&self, machine: &dyn StateMachine) -> u64 {
        self.saved_copy(machine).map_or(0, |(dir, _)| size_on_disk(&dir))
    }

    /// For a state that is kept in memory, returns the directory of its copy on disk and the size of a new copy.
    fn saved_copy(&self, machine: &dyn StateMachine) -> Option<(PathBuf, Size)> {
        let counts = machine.key_value_counts().filter(|counts| counts.memory_bytes.is_some())?;
        Some((self.kv_dir()?, Size::of_state(&counts, false)))
    }

    /// Describes the installation of a snapshot in a state machine with these counts.
    pub(crate) fn installation(&self, file_bytes: u64, counts: Option<KeyValueCounts>) -> Job {
        let store_bytes = match counts.zip(self.kv_dir()) {
            None => 0,
            Some((counts, _)) if counts.memory_bytes.is_some() => file_bytes,
            // A store may compress its data or keep it on another host, so its present size is the only evidence.
            Some((_, dir)) => size_on_disk(&dir).min(file_bytes),
        };
        Job::Install { file_bytes, store_bytes }
    }

    /// Runs `work` if `job` fits, and records the outcome.
    pub(crate) fn with_room<T>(&self, job: Job, work: impl FnOnce() -> Result<T>) -> Result<T> {
        self.make_room(job)?;
        let begun = Instant::now();
        let result = work();
        match &result {
            Ok(_) => lock(self.budget(job)).note_success(),
            Err(error) if is_disk_full(error) => {
                if let Job::Build(_) = job {
                    self.abandon_build();
                }
                self.note_lack_of_room(job, self.demands(job).pop(), begun);
            }
            Err(_) => {}
        }
        result
    }

    /// Records that the file of an installation has run out of space while it was being received.
    pub(crate) fn note_full_transfer(&self, job: Job, begun: Instant) {
        self.note_lack_of_room(job, self.demands(job).into_iter().next(), begun);
    }

    fn note_lack_of_room(&self, job: Job, demand: Option<Demand>, begun: Instant) {
        if let Some(demand) = demand {
            lock(self.budget(job)).note_failure(demand, begun, Instant::now());
        }
    }

    /// Returns `NoSpace` if `job` does not fit, even without the spare snapshot.
    pub(crate) fn make_room(&self, job: Job) -> Result<()> {
        let doing = match job {
            Job::Build(_) => "writing a snapshot",
            Job::Flush(_) => "rewriting the key-value store",
            Job::Install { .. } => "installing a snapshot",
        };
        let is_short = |demand: &Demand| {
            device(&demand.dir) == device(self.volume_dir()) && lock(self.budget(job)).is_short(demand)
        };
        if self.demands(job).iter().any(is_short) {
            self.give_up_spare();
        }
        let demands = self.demands(job);
        lock(self.budget(job)).admit(doing, &demands, Instant::now())
    }

    /// Gives up the spare snapshot if that makes room for the key-value store.
    pub(crate) fn make_room_for_store(&self) {
        if self.kv_dir().is_some_and(|dir| device(&dir) == device(self.volume_dir())) {
            self.give_up_spare();
        }
    }

    /// Removes the older snapshot, unless the operator has asked for more than the default.
    pub(crate) fn give_up_spare(&self) {
        if self.kept_max <= KEPT_MAX
            && let Err(error) = self.remove_spares()
        {
            tracing::warn!(%error, "cannot verify the newest snapshot, so the older one is kept");
        }
    }

    /// What `job` writes to each volume, in the order of writing.
    fn demands(&self, job: Job) -> Vec<Demand> {
        let own = |size| Demand { dir: self.dir.clone(), volume: Volume::of(self.volume_dir()), size };
        let of_store = |dir: PathBuf, size| Demand { volume: Volume::of(&dir), dir, size };
        match job {
            Job::Build(size) => vec![own(size)],
            Job::Flush(size) => self.kv_dir().map(|dir| of_store(dir, size)).into_iter().collect(),
            Job::Install { file_bytes, store_bytes } => {
                let mut file = own(Size { data: file_bytes, expected: file_bytes, least: file_bytes });
                if let Some(volume) = &mut file.volume {
                    volume.free = volume.free.saturating_add(self.received_bytes());
                }
                let state_dir = self.kv_dir().or_else(|| self.sibling("state"));
                match state_dir.filter(|dir| device(dir) != device(self.volume_dir())) {
                    Some(dir) => vec![file, of_store(dir, Size { data: file_bytes, expected: store_bytes, least: 0 })],
                    None => {
                        file.size.expected = file_bytes.saturating_add(store_bytes);
                        vec![file]
                    }
                }
            }
        }
    }

    /// The size of the received file. A transfer either continues it or removes it.
    fn received_bytes(&self) -> u64 {
        let len = |name: &str| self.dir.join(name).join(DATA).metadata().map_or(0, |file| file.len());
        len(RECEIVING) + len(INSTALLING)
    }

    fn budget(&self, job: Job) -> &Mutex<Budget> {
        match job {
            Job::Build(_) => &self.budgets.build,
            Job::Flush(_) => &self.budgets.flush,
            Job::Install { .. } => &self.budgets.install,
        }
    }

    /// A directory on the volume of the snapshots. Their own is created with the first one.
    fn volume_dir(&self) -> &Path {
        if self.dir.is_dir() { &self.dir } else { parent(&self.dir) }
    }

    fn kv_dir(&self) -> Option<PathBuf> {
        self.sibling("kv")
    }

    fn sibling(&self, name: &str) -> Option<PathBuf> {
        Some(self.dir.with_file_name(name)).filter(|dir| !self.is_temporary && dir.is_dir())
    }
}

fn device(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|found| platform::device(&found))
}
