//! Snapshot directories for nodes with volatile storage, in the system's temporary directory.
//!
//! Each directory is locked from its first snapshot on. One left by a killed node is removed by the next node that starts.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// Not the beginning that earlier versions gave theirs, which they do not lock.
const BEGINNING: &str = "d-engine-volatile-";

/// A new place for one node; nothing is there yet. `seed` is random.
pub(crate) fn place(seed: u64) -> PathBuf {
    place_in(&std::env::temp_dir(), seed)
}

fn place_in(dir: &Path, seed: u64) -> PathBuf {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let is_place = entry.file_name().to_str().is_some_and(|name| name.starts_with(BEGINNING));
        if is_place && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_abandoned(&entry.path());
        }
    }
    dir.join(format!("{BEGINNING}{}-{seed:016x}", std::process::id()))
}

/// Best effort: it may be another user's.
fn remove_abandoned(place: &Path) {
    // A node locks its place after creating it, but before writing to it, so an empty one may be about to be locked.
    if fs::read_dir(place).is_ok_and(|mut entries| entries.next().is_some())
        && let Ok(dir) = File::open(place)
        && dir.try_lock().is_ok()
    {
        let _ = fs::remove_dir_all(place);
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;
    use crate::snapshots::store::SnapshotStore;

    #[test]
    fn the_place_of_a_killed_node_is_removed_and_that_of_a_living_one_stays() {
        let dir = tempfile::tempdir().unwrap();
        let (killed, living) = (place_in(dir.path(), 1), place_in(dir.path(), 2));
        fs::create_dir_all(killed.join("building")).unwrap();
        let store = SnapshotStore::temporary(living.clone(), 1);
        for _ in 0..2 {
            store.begin_build().unwrap();
        }
        place_in(dir.path(), 3);
        assert!(!killed.exists() && living.exists());
        drop(store);
        assert!(!living.exists());
    }

    #[test]
    fn a_place_that_its_node_has_not_locked_yet_stays() {
        let dir = tempfile::tempdir().unwrap();
        let new = place_in(dir.path(), 1);
        fs::create_dir(&new).unwrap();
        place_in(dir.path(), 2);
        assert!(new.exists());
    }
}
