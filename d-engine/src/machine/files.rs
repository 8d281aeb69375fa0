//! The state machine's own files: flushes them, and estimates the room that they need.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::time::Duration;

use d_engine_core::{Error, Result};
use d_engine_kv::INSTALL_IN_PLACE_BYTES;
use d_engine_types::space::{LARGE_JOB_BYTES, Need, Volume, check_optional_copy};

use super::Machine;
use super::size::StateSize;
use crate::file_names::{KV, STATE};
use crate::remote::OwnStores;
use crate::remote::claims::Claim;
use crate::snapshots::store::SnapshotStore;
use crate::snapshots::store::room::Job;
use crate::space::budget::Size;
use crate::util::fs::size_on_disk;
use crate::util::sync::lock;

/// Every method may block, except those for the [estimate](Self::estimated_bytes).
pub(crate) struct StateFiles {
    /// A volatile node has none.
    data_dir: Option<PathBuf>,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) own_stores: OwnStores,
    pub(crate) claims: Arc<Vec<Claim>>,
    /// A custom state machine is known to write a second copy of each snapshot that it installs.
    pub(crate) copies_snapshots: bool,
    /// The program has opened the state machine, so the node cannot replace its files.
    pub(crate) is_given: bool,
    estimated_bytes: AtomicU64,
    portable_bytes: AtomicU64,
    /// The largest size of a custom state's directory since it was last seen to shrink.
    peak_bytes: AtomicU64,
    flushing: Mutex<()>,
    has_failed: AtomicBool,
}

impl StateFiles {
    pub(crate) fn new(data_dir: Option<PathBuf>, snapshots: Arc<SnapshotStore>) -> Self {
        Self {
            data_dir,
            snapshots,
            own_stores: OwnStores::Unknown,
            claims: Arc::default(),
            copies_snapshots: false,
            is_given: false,
            estimated_bytes: AtomicU64::new(0),
            portable_bytes: AtomicU64::new(0),
            peak_bytes: AtomicU64::new(0),
            flushing: Mutex::default(),
            has_failed: AtomicBool::new(false),
        }
    }

    /// Makes the state durable, so that a crash does not leave it behind the purged log.
    pub(crate) fn flush_for_purge(&self, machine: &Machine) -> Result<()> {
        if has_only_a_store(machine) {
            // A store in memory would write a second copy, which loads no faster than the snapshot.
            let is_cheap = machine.is_data_on_disk() || machine.has_durable_state();
            return if is_cheap { flush_store(machine) } else { Ok(()) };
        }
        let _flushing = self.exclude_flushes();
        if self.has_failed.load(Ordering::Acquire) {
            return Err(Error::backend("the replica has stopped"));
        }
        // A custom state machine may write by path, and so into a directory that has taken the place of the node's.
        self.snapshots.check_place()?;
        if machine.has_durable_state() { machine.flush() } else { self.flush_if_it_fits(machine) }
    }

    /// Prevents further flushes for a purge, because a chunk may have been applied in part.
    pub(crate) fn note_failure(&self) {
        self.has_failed.store(true, Ordering::Release);
    }

    /// A custom state machine need not expect a flush while it replaces its database.
    fn exclude_flushes(&self) -> MutexGuard<'_, ()> {
        lock(&self.flushing)
    }

    /// Keeps flushes away from an installation. Returns `None` if that must wait for the running build: for its flush, or for its view,
    /// which keeps the old state in memory.
    pub(crate) fn try_to_install(&self, size: Option<StateSize>) -> Option<MutexGuard<'_, ()>> {
        match self.flushing.try_lock() {
            _ if installs_in_place(size) && self.snapshots.progress.is_running() => None,
            Ok(guard) => Some(guard),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Waits until [`try_to_install`](Self::try_to_install) succeeds. Fails if the build hangs.
    pub(crate) fn wait_to_install(&self, size: Option<StateSize>) -> Result<MutexGuard<'_, ()>, String> {
        if self.try_to_install(size).is_none() {
            tracing::info!("the received snapshot is waiting for one that this node is taking");
        }
        loop {
            match (self.try_to_install(size), self.snapshots.progress.hang()) {
                (Some(guard), _) => return Ok(guard),
                (None, Some(why)) => return Err(why),
                (None, None) => std::thread::sleep(Duration::from_millis(10)),
            }
        }
    }

    /// Flushes `machine`. For a store in memory, that writes a copy of the state which only speeds up the next start, so it is skipped
    /// unless it leaves the margins free.
    pub(crate) fn flush_if_it_fits(&self, machine: &Machine) -> Result<()> {
        let mut growth = 0;
        if let Some((dir, size)) = self.saved_copy(machine) {
            let old_bytes = size_on_disk(&dir);
            if let Err(error) = check_optional_copy(size.expected, old_bytes, &dir) {
                tracing::info!(%error, "skipping a flush; the next start restores the state from the log");
                return Ok(());
            }
            growth = size.expected.saturating_sub(old_bytes);
        }
        // The watch history includes deleted values, so saving it could take back the space that a deletion has freed.
        if let Some(built_in) = machine.key_value()
            && let Some(volume) = self.existing(KV).and_then(|dir| Volume::of(&dir))
        {
            let needed = volume.needed_for(Need::Scratch { bytes: growth, file_bytes: 0 });
            built_in.store().limit_saved_watch_history(volume.free.saturating_sub(needed).max(LARGE_JOB_BYTES));
        }
        machine.flush()
    }

    /// Has `machine` rewrite its own files without the deleted data, if they fit.
    pub(crate) fn release_space_of(&self, machine: &Machine) -> Result<()> {
        let Some((dir, size)) = self.saved_copy(machine) else { return machine.release_space() };
        // If the old copy is small or absent, a new one frees nothing, and takes the room of the snapshot that would.
        if let Some(built_in) = machine.key_value()
            && check_optional_copy(size.expected, size_on_disk(&dir), &dir).is_err()
        {
            built_in.store().release_large_events();
            return Ok(());
        }
        self.snapshots.with_room(&Job::Rewrite { dir, size }, || machine.release_space())
    }

    /// Gives up the spare snapshot if that makes room for the state machine's own files.
    pub(crate) fn make_room(&self) {
        if let Some(dir) = self.existing(KV).or_else(|| self.existing(STATE)) {
            self.snapshots.make_room_in(&dir);
        }
    }

    /// Describes the installation of a snapshot in a state machine of this size.
    pub(crate) fn installation(&self, file_bytes: u64, size: Option<StateSize>) -> Job {
        let store_bytes = match size.zip(self.existing(KV)) {
            None if self.copies_snapshots => file_bytes,
            None => 0,
            Some((size, _)) if size.memory_bytes.is_some() => file_bytes,
            // A store may compress its data or keep it on another host, so its present size is the only evidence.
            Some((_, dir)) => size_on_disk(&dir).min(file_bytes),
        };
        Job::Install { file_bytes, store_bytes, store_dir: self.existing(KV).or_else(|| self.existing(STATE)) }
    }

    /// The size of a custom state, which a local snapshot does not show: that of its last portable snapshot, or of its directory.
    pub(crate) fn estimated_bytes(&self) -> u64 {
        self.estimated_bytes.load(Ordering::Relaxed)
    }

    /// The size of the last portable snapshot that this run has built or installed, or 0.
    pub(crate) fn portable_bytes(&self) -> u64 {
        self.portable_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn note_portable_bytes(&self, bytes: u64) {
        self.portable_bytes.store(bytes, Ordering::Relaxed);
        self.estimated_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Raises the estimate to the size of the directory. A smaller size proves nothing, because the data may be on a server.
    pub(crate) fn measure(&self) {
        let bytes = self.directory_bytes();
        self.estimated_bytes.fetch_max(bytes, Ordering::Relaxed);
        self.peak_bytes.fetch_max(bytes, Ordering::Relaxed);
    }

    /// Lowers the estimates in proportion if the directory has shrunk by an eighth, and returns whether it has.
    pub(crate) fn measure_shrinkage(&self) -> bool {
        let bytes = self.directory_bytes();
        let peak = self.peak_bytes.fetch_max(bytes, Ordering::Relaxed);
        if peak.saturating_sub(bytes) < LARGE_JOB_BYTES.max(peak / 8) {
            return false;
        }
        self.peak_bytes.store(bytes, Ordering::Relaxed);
        for estimate in [&self.estimated_bytes, &self.portable_bytes] {
            let lowered = u128::from(estimate.load(Ordering::Relaxed)) * u128::from(bytes) / u128::from(peak);
            estimate.store(lowered as u64, Ordering::Relaxed);
        }
        true
    }

    fn directory_bytes(&self) -> u64 {
        self.existing(STATE).map_or(0, |dir| size_on_disk(&dir))
    }

    /// The size of the copy on disk of a state that is kept in memory; 0 for any other state.
    pub(crate) fn saved_copy_bytes(&self, machine: &Machine) -> u64 {
        self.saved_copy(machine).map_or(0, |(dir, _)| size_on_disk(&dir))
    }

    /// For a state that is kept in memory, returns the directory of its copy on disk and the size of a new copy.
    fn saved_copy(&self, machine: &Machine) -> Option<(PathBuf, Size)> {
        let size = machine.size().filter(|size| size.memory_bytes.is_some())?;
        Some((self.existing(KV)?, size.of_file(false)))
    }

    fn existing(&self, name: &str) -> Option<PathBuf> {
        Some(self.data_dir.as_ref()?.join(name)).filter(|dir| dir.is_dir())
    }
}

/// Whether a state machine of this size drops its old state before it loads a snapshot.
pub(crate) fn installs_in_place(size: Option<StateSize>) -> bool {
    size.and_then(|size| size.memory_bytes) > Some(INSTALL_IN_PLACE_BYTES)
}

/// Whether [`flush_store`] covers the state machine. A wrapper around the built-in store gets a full flush only if it is durable.
pub(crate) fn has_only_a_store(machine: &Machine) -> bool {
    machine.key_value().is_some_and(|built_in| built_in.unwrapped().is_some() || !machine.has_durable_state())
}

/// Flushes only the store of the key-value state machine. Its `flush` also finishes large deletions and saves the watch history.
pub(crate) fn flush_store(machine: &Machine) -> Result<()> {
    machine.release_space()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_installation_needs_room_for_the_copy_of_a_custom_state() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(SnapshotStore::temporary(dir.path().join("snapshots"), 1));
        let mut files = StateFiles::new(Some(dir.path().into()), store);
        assert!(matches!(files.installation(100, None), Job::Install { store_bytes: 0, .. }));
        files.copies_snapshots = true;
        assert!(matches!(files.installation(100, None), Job::Install { store_bytes: 100, .. }));
    }

    #[test]
    fn the_estimates_of_a_custom_state_shrink_with_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(SnapshotStore::temporary(dir.path().join("snapshots"), 1));
        let files = StateFiles::new(Some(dir.path().into()), store);
        std::fs::create_dir(dir.path().join(STATE)).unwrap();
        let tables = ["a", "b"].map(|name| dir.path().join(STATE).join(name));
        // Random, because the file system may compress them.
        let data: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(2 << 20).collect();
        tables.iter().for_each(|table| std::fs::write(table, &data).unwrap());
        files.note_portable_bytes(100 << 20);
        assert!(!files.measure_shrinkage());
        std::fs::remove_file(&tables[0]).unwrap();
        assert!(files.measure_shrinkage() && !files.measure_shrinkage());
        assert!(
            [files.estimated_bytes(), files.portable_bytes()].iter().all(|bytes| (45..55).contains(&(bytes >> 20)))
        );
    }
}
