//! The directory of a snapshot store. Every change goes through it, so none reaches a volume that is mounted at its path later.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{fs, io};

use d_engine_core::Result;
use d_engine_core::directory::OpenDirectory;

use super::files;
use crate::util::fs::{io_error, make_dir_all, parent, sync_dir};
use crate::util::sync::lock;

pub(super) struct Place {
    dir: PathBuf,
    /// The data directory. A temporary store has none.
    data_dir: Option<OpenDirectory>,
    /// `dir`, if it has existed. It is fsynced without a new file descriptor.
    pub(super) held: Mutex<Option<OpenDirectory>>,
}

impl Place {
    /// Opens `dir`, which need not exist, and the data directory that contains it.
    pub(super) fn open(dir: &Path) -> Self {
        let data_dir = Some(OpenDirectory::at(parent(dir)));
        let held = Some(OpenDirectory::at(dir)).filter(OpenDirectory::is_open);
        Self { dir: dir.to_path_buf(), data_dir, held: Mutex::new(held) }
    }

    pub(super) fn temporary(dir: &Path) -> Self {
        Self { dir: dir.to_path_buf(), data_dir: None, held: Mutex::default() }
    }

    /// Fails if another directory has taken the path of the store or of its data directory. A missing store is created again.
    pub(super) fn check(&self) -> io::Result<()> {
        let Some(data_dir) = &self.data_dir else { return Ok(()) };
        data_dir.check()?;
        let held = lock(&self.held).clone();
        held.filter(|held| !held.is_deleted() && self.dir.exists()).map_or(Ok(()), |held| held.check())
    }

    /// Creates the directory if it is missing, and holds it open. A temporary one is locked, so that no other node takes it for a
    /// leftover.
    pub(super) fn hold(&self) -> Result<()> {
        let check = || self.check().map_err(io_error("writing to", &self.dir));
        // Another node may remove a temporary directory before it is locked.
        for _ in 0..3 {
            check()?;
            let mut held = lock(&self.held);
            if held.as_ref().is_some_and(|held| held.check().is_ok() && self.dir.exists()) {
                return Ok(());
            }
            make_dir_all(&self.dir)?;
            let dir = OpenDirectory::at(&self.dir);
            if let Some(data_dir) = &self.data_dir {
                data_dir.check().map_err(io_error("writing to", &self.dir))?;
            } else if let Some(file) = dir.file() {
                // Where files cannot be locked, unlocked ones are not removed.
                let _ = file.try_lock();
            }
            *held = Some(dir).filter(OpenDirectory::is_open);
        }
        // A shortage of file descriptors must not make the fsync after a rename fail.
        sync_dir(&self.dir)
    }

    /// Makes the names in the directory durable.
    pub(super) fn sync(&self) -> Result<()> {
        let held = lock(&self.held).clone();
        match held.as_ref().and_then(OpenDirectory::file) {
            Some(dir) => dir.sync_all().map_err(io_error("syncing", &self.dir)),
            None => sync_dir(&self.dir),
        }
    }

    /// Calls `work` with the location of `path` in the open directory.
    pub(super) fn with<T>(&self, path: &Path, work: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
        let Some(open) = self.opened() else { return work(path) };
        work(&open.locate(path).map_err(io_error("using", path))?).map_err(|error| open.explain(error))
    }

    /// Removes a subdirectory, if it exists.
    pub(super) fn remove(&self, path: &Path) -> Result<()> {
        self.with(path, files::remove)
    }

    pub(super) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let Some(open) = self.opened() else { return fs::rename(from, to) };
        fs::rename(open.locate(from)?, open.locate(to)?)
    }

    fn opened(&self) -> Option<OpenDirectory> {
        lock(&self.held).clone().or_else(|| self.data_dir.clone())
    }
}
