//! Verifies the snapshots on disk, and sets damaged ones aside.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine_core::snapshot::local;
use d_engine_core::{Error, LogId, Result, Scrubber};
use d_engine_types::command::unix_time_ms;

use super::building::is_mostly_linked;
use super::files::{DATA, FILES, Kind};
use super::{INSTALLING, Record, SnapshotStore};
use crate::file_names::SNAPSHOTS;
use crate::util::sync::lock;

impl SnapshotStore {
    /// Returns the snapshots that are not known to be damaged, oldest first.
    pub(crate) fn kept(&self) -> Vec<Arc<Record>> {
        lock(&self.shelf).kept.clone()
    }

    /// Verifies the newest snapshot. Returns false if there is none, or if a damaged one must be replaced.
    pub(crate) fn check_newest(&self) -> Result<bool> {
        let Some(record) = self.newest() else { return Ok(false) };
        match self.check(&record, &mut ()) {
            Err(error @ Error::Corrupt { .. }) => {
                tracing::error!(%error, "a snapshot on disk is corrupt; taking a new snapshot");
                Ok(false)
            }
            checked => checked.map(|()| lock(&self.shelf).damaged.is_empty()),
        }
    }

    /// Verifies a snapshot. After `Corrupt`, it is no longer among those kept.
    pub(crate) fn check(&self, record: &Arc<Record>, scrubber: &mut dyn Scrubber) -> Result<()> {
        let dir = self.dir_of(record.at());
        // The files are briefly missing while the snapshot is being replaced.
        let is_still_kept = || {
            let _renaming = lock(&self.renaming);
            self.kept().contains(record)
        };
        let verified = match self.place.with(&dir, |dir| verify(dir, scrubber)) {
            Err(Error::Corrupt { .. }) if is_still_kept() => {
                scrubber.pause().and_then(|()| self.place.with(&dir, |dir| verify(dir, scrubber)))
            }
            verified => verified,
        };
        let damage = match verified {
            Err(damage @ Error::Corrupt { .. }) => damage,
            verified => return verified.map(drop),
        };
        let _renaming = lock(&self.renaming);
        let mut shelf = lock(&self.shelf);
        // A snapshot that was replaced meanwhile has lost its files.
        let Some(place) = shelf.kept.iter().position(|kept| Arc::ptr_eq(kept, record)) else { return Ok(()) };
        let record = shelf.kept.remove(place);
        // The newest one stays until it is replaced, because a start needs its membership.
        if place == shelf.kept.len() {
            shelf.damaged.push(record);
        } else {
            drop(shelf);
            self.set_aside(record.at());
        }
        Err(damage)
    }

    /// Fails unless an intact snapshot includes the entries up to `purged`, and none is waiting to be replaced.
    pub(crate) fn check_covers(&self, purged: u64) -> Result<()> {
        let shelf = lock(&self.shelf);
        let newest = shelf.kept.last().map_or(0, |record| record.at().index);
        let path = match shelf.damaged.last() {
            Some(record) => self.dir_of(record.at()),
            None if newest < purged && shelf.marked.is_none() => self.dir.clone(),
            None => return Ok(()),
        };
        Err(Error::corrupt(format!("{}: the newest snapshot is damaged or missing", path.display())))
    }

    /// Gives a damaged snapshot a name under which it is neither loaded nor removed.
    pub(super) fn set_aside(&self, at: LogId) {
        let (path, aside) = (self.dir_of(at), self.dir.join(format!("damaged_{}_{}", at.index, unix_time_ms())));
        match self.place.rename(&path, &aside) {
            Ok(()) => tracing::warn!(kept = %aside.display(), "a damaged snapshot was set aside"),
            Err(error) => tracing::warn!(path = %path.display(), %error, "failed to set a damaged snapshot aside"),
        }
    }
}

/// Lists the directories of the complete snapshots in `dir`, without opening the store.
pub(crate) fn stored(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let is_snapshot =
        |name: &str| name == INSTALLING || name.split_once('-').is_some_and(|it| it.0.parse::<u64>().is_ok());
    let mut paths: Vec<_> =
        entries.filter(|it| it.file_name().to_str().is_some_and(is_snapshot)).map(|it| it.path()).collect();
    paths.sort();
    paths
}

/// Loads the readable records of the [stored] snapshots in a data directory, each with its snapshot's directory.
pub(crate) fn stored_records(data_dir: &Path) -> impl DoubleEndedIterator<Item = (Record, PathBuf)> {
    stored(&data_dir.join(SNAPSHOTS)).into_iter().filter_map(|dir| Some((Record::load(&dir).ok()?, dir)))
}

/// Whether a [stored] snapshot was received, but may not have been installed yet.
pub(crate) fn is_installing(snapshot: &Path) -> bool {
    snapshot.ends_with(INSTALLING)
}

/// Whether a crash has interrupted the installation or the replacement of a snapshot in a data directory.
#[cfg(feature = "embedded")]
pub(crate) fn is_interrupted(data_dir: &Path) -> bool {
    [INSTALLING, super::REPLACED].iter().any(|name| data_dir.join(SNAPSHOTS).join(name).exists())
}

/// Returns the size of the state in the newest snapshot of a data directory, or 0 without one. `None` if it is only a position.
pub(crate) fn newest_bytes(data_dir: &Path) -> Option<u64> {
    let Some(dir) = stored(&data_dir.join(SNAPSHOTS)).pop() else { return Some(0) };
    let file_len = |_| fs::metadata(dir.join(DATA)).map_or(0, |file| file.len());
    let size = Record::load(&dir).map_or_else(file_len, |record| record.metadata.size);
    match Kind::of(&dir, size) {
        Kind::Portable => Some(size),
        Kind::Local { has_links } => has_links.then(|| local::measure(&dir).map_or(0, |sizes| sizes.total)),
    }
}

/// Returns the addresses of the members in the newest readable snapshot of a data directory.
pub(crate) fn newest_members(data_dir: &Path) -> Vec<String> {
    let Some((record, _)) = stored_records(data_dir).next_back() else { return Vec::new() };
    record.metadata.membership.members.iter().map(|member| member.address.clone()).collect()
}

/// Whether the snapshots and the log in the data directory of a stopped node can rebuild a damaged state. This blocks.
#[doc(hidden)]
pub fn can_rebuild_state(data_dir: &Path) -> bool {
    stored(&data_dir.join(SNAPSHOTS)).pop().is_none_or(|dir| !local::is_in(&dir) && !shares_files(&dir))
}

/// Whether the portable snapshot in `dir` consists mostly of hard links.
pub(super) fn shares_files(dir: &Path) -> bool {
    is_mostly_linked(&dir.join(FILES)).unwrap_or(false)
}

/// Whether the state is the only copy of the data in a directory, so that it must not be set aside without a peer's snapshot.
pub(crate) fn is_state_the_only_copy(data_dir: &Path) -> bool {
    newest_bytes(data_dir).is_none()
}

/// Reads the snapshot in `dir` from the disk, and returns its record and its path. A missing or unreadable file is `Corrupt`.
pub(crate) fn verify(dir: &Path, scrubber: &mut dyn Scrubber) -> Result<(Record, PathBuf)> {
    let read = Record::load(dir).and_then(|record| {
        let mut sequence = record.sequence(dir)?.bypassing_cache();
        Ok(((sequence.digest(scrubber)?, sequence.len()), record))
    });
    match read {
        Ok(((digest, size), record)) if (digest, size) == (record.digest, record.metadata.size) => {
            if !record.is_portable() {
                local::verify(dir)?;
            }
            let path = record.path_in(dir);
            Ok((record, path))
        }
        Ok(((digest, size), record)) => Err(Error::corrupt(format!(
            "{}: checksum mismatch: the snapshot ({size} bytes) has SHA-256 {digest}, expected {}",
            record.path_in(dir).display(),
            record.digest
        ))),
        Err(error @ Error::Io { .. }) => Err(Error::corrupt(error.to_string())),
        Err(error) => Err(error),
    }
}

/// Verifies the snapshots in the data directory of a stopped node, and returns the damage. This blocks, and changes nothing.
pub fn check_snapshots(data_dir: &Path) -> Vec<Error> {
    let advise = |error| match error {
        Error::Corrupt { place, .. } => {
            Error::corrupt(format!("{place}; start the node, whose scrub takes a new snapshot"))
        }
        other => other,
    };
    stored(&data_dir.join("snapshots")).iter().filter_map(|dir| verify(dir, &mut ()).err().map(advise)).collect()
}
