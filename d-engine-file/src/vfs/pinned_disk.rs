//! The operating system's file system, confined to the directory that a store has opened.

use std::io;
use std::path::Path;
use std::sync::Arc;

use d_engine_core::directory::OpenDirectory;

use super::{OsDisk, Vfs, VfsDir, VfsFile, VfsLock};

/// Keeps using one directory, even after a volume has been mounted at its path.
#[derive(Debug)]
pub(crate) struct PinnedDisk(OpenDirectory);

impl PinnedDisk {
    /// Creates the directory if necessary, and holds it open.
    pub(crate) fn at(dir: &Path) -> Self {
        // Opening the store tries again, and reports the error.
        let _ = OsDisk.create_dir_all(dir);
        Self(OpenDirectory::at(dir))
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default method would hide that of the operating system")]
impl Vfs for PinnedDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        OsDisk.create_dir_all(&self.0.locate(path)?)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        OsDisk.open(&self.0.locate(path)?)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        OsDisk.create(&self.0.locate(path)?)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsDisk.rename(&self.0.locate(from)?, &self.0.locate(to)?)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsDisk.remove(&self.0.locate(path)?)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        OsDisk.list(&self.0.locate(path)?)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        OsDisk.sync_dir(&self.0.locate(path)?)
    }

    fn hold_dir(&self, path: &Path) -> io::Result<Option<Arc<dyn VfsDir>>> {
        OsDisk.hold_dir(&self.0.locate(path)?)
    }

    fn make_private(&self, path: &Path) -> io::Result<()> {
        OsDisk.make_private(&self.0.locate(path)?)
    }

    fn free_bytes(&self, path: &Path) -> Option<u64> {
        OsDisk.free_bytes(&self.0.locate(path).ok()?)
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<Box<dyn VfsLock>>> {
        OsDisk.try_lock(&self.0.locate(path)?)
    }
}
