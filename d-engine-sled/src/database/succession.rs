//! Replaces a database with another one in the same directory. sled's directory cannot be renamed while it is open, so each has its own
//! name, and the file `CURRENT` names the one that counts.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine_core::directory::{replace_file, sync_dir};
use d_engine_core::{Error, Result};

use super::{Database, SLED, WITH_CHUNKS, sync_files};

const CURRENT: &str = "CURRENT";
/// The databases take these names in turn.
const NAMES: [&str; 2] = [SLED, "sled-copy"];

/// Returns the directory of the database that counts.
pub(super) fn current(dir: &Path) -> Result<PathBuf> {
    let path = dir.join(CURRENT);
    match std::fs::read(&path).map(|found| NAMES.into_iter().find(|name| name.as_bytes() == found)) {
        Ok(Some(name)) => Ok(dir.join(name)),
        Ok(None) => Err(Error::corrupt(format!("{} does not name a database", path.display()))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(dir.join(SLED)),
        Err(error) => Err(Error::io(format!("reading {}", path.display()), error)),
    }
}

impl Database {
    /// Creates an empty database that does not count yet.
    pub(crate) fn successor(&self, cache_bytes: u64) -> Result<Self> {
        self.remove_others().and_then(|()| self.require_version(WITH_CHUNKS))?;
        self.open_successor(cache_bytes)
    }

    /// Opens the database that does not count, which must be closed.
    pub(crate) fn open_successor(&self, cache_bytes: u64) -> Result<Self> {
        let path = self.dir.join(self.other_name());
        self.open.within(|_| {
            Self::start(
                self.open.clone(),
                &self.dir,
                path,
                Arc::clone(&self.lock),
                Arc::clone(&self.version),
                cache_bytes,
            )
        })
    }

    /// Durably makes this the database that counts. Nothing may write to either meanwhile.
    pub(crate) fn succeed(&self, old: &Self) -> Result<()> {
        old.check().and_then(|()| self.flush())?;
        let doing = self.place("switching to the new database");
        let synced = sync_files(&self.path).and_then(|()| sync_dir(&self.dir));
        synced
            .and_then(|()| replace_file(&self.dir.join(CURRENT), old.other_name()))
            .map_err(|error| Error::refused(&doing, error))?;
        // After this error, a crash could leave either one.
        sync_dir(&self.dir).map_err(|error| old.poison(Error::io(doing, error)))
    }

    /// Removes the database that does not count, which must be closed.
    pub(crate) fn remove_others(&self) -> Result<()> {
        self.check()?;
        match std::fs::remove_dir_all(self.dir.join(self.other_name())) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Error::refused(self.place("removing old data"), error))
            }
            _ => Ok(()),
        }
    }

    fn other_name(&self) -> &'static str {
        NAMES[usize::from(self.path.ends_with(SLED))]
    }
}
