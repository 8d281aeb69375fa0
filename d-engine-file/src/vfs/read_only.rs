//! A file system that refuses every change, for the inspection of a directory.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use d_engine_core::directory::FileLock;

use super::os_disk::{OsDisk, OsFile};
use super::{Vfs, VfsFile, VfsLock};

/// The operating system's file system, of which nothing can be changed: every call that would is refused.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReadOnlyDisk;

fn refused<T>() -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::ReadOnlyFilesystem, "the directory was opened read-only"))
}

impl Vfs for ReadOnlyDisk {
    fn create_dir_all(&self, _path: &Path) -> io::Result<()> {
        refused()
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        Ok(Arc::new(ReadOnlyFile(OsFile::new(File::open(path)?)?)))
    }

    fn create(&self, _path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        refused()
    }

    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        refused()
    }

    fn remove(&self, _path: &Path) -> io::Result<()> {
        refused()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        OsDisk.list(path)
    }

    fn sync_dir(&self, _path: &Path) -> io::Result<()> {
        refused()
    }

    /// Shares the lock with other readers. A missing lock file is not created, and counts as unlocked.
    fn try_lock(&self, path: &Path) -> io::Result<Option<Box<dyn VfsLock>>> {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Some(Box::new(NoLock))),
            file => file?,
        };
        Ok(FileLock::try_shared(file)?.map(|lock| Box::new(lock) as _))
    }
}

#[derive(Debug)]
struct ReadOnlyFile(OsFile);

impl VfsFile for ReadOnlyFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn write_all_at(&self, _data: &[u8], _offset: u64) -> io::Result<()> {
        refused()
    }

    fn sync_data(&self) -> io::Result<()> {
        refused()
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
}

#[derive(Debug)]
struct NoLock;

impl VfsLock for NoLock {}
