//! Snapshot directories for nodes with volatile storage, in the system's temporary directory.
//!
//! Each directory is locked from its first snapshot on. One left by a killed node is removed by the next node that starts.

use std::path::{Path, PathBuf};

/// Not the beginning that earlier versions gave theirs, which they do not lock.
const BEGINNING: &str = "d-engine-volatile-";

/// A new place for one node; nothing is there yet. `seed` is random.
pub(crate) fn place(seed: u64) -> PathBuf {
    place_in(&std::env::temp_dir(), seed)
}

fn place_in(dir: &Path, seed: u64) -> PathBuf {
    crate::util::fs::remove_abandoned(dir, BEGINNING);
    dir.join(format!("{BEGINNING}{}-{seed:016x}", std::process::id()))
}

#[cfg(all(test, unix))]
mod tests {
    use std::fs;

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
