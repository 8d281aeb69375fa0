//! A working directory that is removed when it is dropped.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use d_engine_core::{Error, Result};

use crate::util::fs::{create_dir, io_error, remove_abandoned};

const PREFIX: &str = ".d-engine-scratch-";

/// A hidden directory, locked for as long as it is in use.
pub(super) struct Scratch {
    path: PathBuf,
    _lock: Option<File>,
}

impl Scratch {
    /// Creates a directory in `parent`, and removes those that killed processes have left there.
    pub(super) fn create(parent: &Path) -> Result<Self> {
        remove_abandoned(parent, PREFIX);
        let random = getrandom::u64().map_err(|error| Error::backend(error.to_string()))?;
        let path = parent.join(format!("{PREFIX}{random:016x}"));
        create_dir(&path).map_err(io_error("creating the working directory", &path))?;
        // Where directories cannot be locked, none is ever taken for abandoned.
        let lock = File::open(&path).ok().filter(|dir| dir.lock().is_ok());
        Ok(Self { path, _lock: lock })
    }

    /// Creates an empty subdirectory.
    pub(super) fn subdirectory(&self, name: &str) -> Result<PathBuf> {
        let path = self.path.join(name);
        create_dir(&path).map_err(io_error("creating", &path))?;
        Ok(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::warn!(dir = %self.path.display(), %error, "failed to remove a working directory");
        }
    }
}
