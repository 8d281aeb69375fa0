//! A working directory that is removed when it is dropped, along with the remote stores that were created in it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use d_engine_core::{Error, Result};

use super::NodeStores;
use crate::remote::{Created, Remote};
use crate::util::fs::{create_dir, io_error, parent, remove_abandoned_if, replace, sync_dir};
use crate::util::sync::lock;

const PREFIX: &str = ".d-engine-scratch-";
/// Has the name of a backend, and then those of the stores that were created, one per line. The subdirectories cannot show this,
/// because some are copies that name a node's stores.
const CREATED: &str = "CREATED_STORES_V1";

/// A hidden directory, locked for as long as it is in use.
pub(super) struct Scratch {
    path: PathBuf,
    created: Mutex<Option<Created>>,
    _lock: Option<File>,
}

impl Scratch {
    /// Creates a directory in `parent`, and removes those that killed processes have left there.
    pub(super) fn create(parent: &Path) -> Result<Self> {
        remove_abandoned_if(parent, PREFIX, |dir| !dir.join(CREATED).exists());
        let random = getrandom::u64().map_err(|error| Error::backend(error.to_string()))?;
        let path = parent.join(format!("{PREFIX}{random:016x}"));
        create_dir(&path).map_err(io_error("creating the working directory", &path))?;
        // Where directories cannot be locked, none is ever taken for abandoned.
        let lock = File::open(&path).ok().filter(|dir| dir.lock().is_ok());
        Ok(Self { path, created: Mutex::default(), _lock: lock })
    }

    /// Creates a directory next to the data directory `dir`, inside it, or else in the temporary directory.
    pub(super) fn near(dir: &Path) -> Result<Self> {
        Self::create(parent(dir)).or_else(|_| Self::create(dir)).or_else(|_| Self::create(&std::env::temp_dir()))
    }

    /// Opens new stores in the empty subdirectory `dir`. They must be closed before this directory is dropped.
    pub(super) fn open_new(&self, dir: &Path, open: impl FnOnce(&Path) -> Result<NodeStores>) -> Result<NodeStores> {
        let stores = NodeStores::open_new(dir, open)?;
        let Some(Created { remote, names }) = stores.created_in(dir)? else { return Ok(stores) };
        let mut created = lock(&self.created);
        let all = created.get_or_insert_with(|| Created { remote: remote.clone(), names: Vec::new() });
        all.names.extend(names);
        replace(&self.path.join(CREATED), &format!("{}\n{}", remote.backend.name, all.names.join("\n")))?;
        sync_dir(parent(&self.path))?;
        remove_abandoned_if(parent(&self.path), PREFIX, |dir| {
            self.left_in(dir, &remote).is_some_and(|left| left.discard())
        });
        Ok(stores)
    }

    /// Returns the stores of this backend that a killed process has recorded in its working directory.
    fn left_in(&self, dir: &Path, remote: &Remote) -> Option<Created> {
        // In a shared directory, another user could list a node's stores.
        if !crate::util::os::have_same_owner(dir, &self.path) {
            return None;
        }
        let record = fs::read_to_string(dir.join(CREATED)).ok()?;
        let (_, names) = record.split_once('\n').filter(|(backend, _)| *backend == remote.backend.name)?;
        Some(Created { remote: remote.clone(), names: names.lines().map(str::to_owned).collect() })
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
        // The record stays, so that the next command tries again.
        if lock(&self.created).take().is_some_and(|created| !created.discard()) {
            return;
        }
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::warn!(dir = %self.path.display(), %error, "failed to remove a working directory");
        }
    }
}
