//! Verifies the snapshots on disk, and sets damaged ones aside.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine_core::command::unix_time_ms;
use d_engine_core::{Error, LogId, Result, Scrubber};
use d_engine_kv::checkpoint;

use super::files::{self, DATA};
use super::{INSTALLING, Record, SnapshotStore};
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
        let verified = match self.place.with(&dir, |dir| verify(dir, scrubber)) {
            Err(Error::Corrupt { .. }) if self.kept().contains(record) => {
                scrubber.pause().and_then(|()| self.place.with(&dir, |dir| verify(dir, scrubber)))
            }
            verified => verified,
        };
        let damage = match verified {
            Err(damage @ Error::Corrupt { .. }) => damage,
            verified => return verified.map(drop),
        };
        let mut shelf = lock(&self.shelf);
        // A snapshot that was replaced meanwhile has lost its files.
        let Some(place) = shelf.kept.iter().position(|kept| Arc::ptr_eq(kept, record)) else { return Ok(()) };
        let record = shelf.kept.remove(place);
        // The newest one stays until it is replaced, because a start needs its membership.
        if place == shelf.kept.len() {
            shelf.damaged.push(record);
        } else {
            self.set_aside(record.at());
        }
        Err(damage)
    }

    /// Fails unless an intact snapshot includes the entries up to `purged`, and none is waiting to be replaced.
    pub(crate) fn check_covers(&self, purged: LogId) -> Result<()> {
        let shelf = lock(&self.shelf);
        let newest = shelf.kept.last().map_or(0, |record| record.at().index);
        let path = match shelf.damaged.last() {
            Some(record) => self.dir_of(record.at()),
            None if newest < purged.index && shelf.marked.is_none() => self.dir.clone(),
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

/// Whether a [stored] snapshot was received, but may not have been installed yet.
pub(crate) fn is_installing(snapshot: &Path) -> bool {
    snapshot.ends_with(INSTALLING)
}

/// Returns the size of the newest snapshot in `dir` without opening the store, or 0 if there is none.
pub(crate) fn newest_bytes(dir: &Path) -> u64 {
    match stored(dir).pop() {
        Some(newest) if checkpoint::is_in(&newest) => checkpoint::verify(&newest).map_or(0, |sizes| sizes.total),
        newest => newest.and_then(|newest| fs::metadata(newest.join(DATA)).ok()).map_or(0, |file| file.len()),
    }
}

/// Reads the snapshot in `dir` from the disk, and returns its record and its file. A missing or unreadable file is `Corrupt`.
pub(crate) fn verify(dir: &Path, scrubber: &mut dyn Scrubber) -> Result<(Record, PathBuf)> {
    let path = dir.join(DATA);
    let read = Record::load(dir).and_then(|record| Ok((files::digest_from_disk(&path, scrubber)?, record)));
    match read {
        Ok(((digest, size), record)) if (digest, size) == (record.digest, record.metadata.size) => {
            checkpoint::is_in(dir).then(|| checkpoint::verify(dir)).transpose().map(|_| (record, path))
        }
        Ok(((digest, size), record)) => Err(Error::corrupt(format!(
            "{}: checksum mismatch: the file ({size} bytes) has SHA-256 {digest}, expected {}",
            path.display(),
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
