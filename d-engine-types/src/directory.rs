//! Creates, protects and locks a data directory in the same way for every backend.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use crate::{Error, Result};

/// A lock on a file, held until it is dropped.
#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    /// Locks the file `LOCK` in `dir`.
    ///
    /// # Errors
    /// [`Error::Locked`] if another owner holds the lock.
    pub fn of_directory(dir: &Path) -> Result<Self> {
        let lock = Self::try_new(&dir.join("LOCK"));
        let lock = lock.map_err(|error| Error::io(format!("locking {}", dir.display()), error))?;
        lock.ok_or_else(|| Error::Locked { path: dir.display().to_string() })
    }

    /// Creates the file if necessary, and locks it exclusively. Returns `None` if another owner holds the lock.
    ///
    /// # Errors
    /// If the file cannot be opened, or its file system does not support locks.
    pub fn try_new(path: &Path) -> io::Result<Option<Self>> {
        let file = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        Self::after(file.try_lock(), file)
    }

    /// Takes a shared lock on an open file. Returns `None` if another owner holds an exclusive one.
    ///
    /// # Errors
    /// If the file system does not support locks.
    pub fn try_shared(file: File) -> io::Result<Option<Self>> {
        Self::after(file.try_lock_shared(), file)
    }

    fn after(attempt: Result<(), TryLockError>, file: File) -> io::Result<Option<Self>> {
        match attempt {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// The locked file.
    pub fn file(&self) -> &File {
        &self.0
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // Closing the file is not enough, because a child process shares the lock between fork and exec.
        let _ = self.0.unlock();
    }
}

/// Creates a directory and its missing ancestors for their owner alone, and fsyncs the parent of each.
///
/// # Errors
/// If a directory cannot be created or fsynced.
pub fn create_durably(dir: &Path) -> io::Result<()> {
    if dir.as_os_str().is_empty() || dir.is_dir() {
        return Ok(());
    }
    let parent = parent_of(dir);
    if parent != dir {
        create_durably(parent)?;
    }
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists || !dir.is_dir() => Err(error),
        _ => File::open(parent)?.sync_all(),
    }
}

/// The directory that contains `path`, which is `.` for a bare name.
pub fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        parent => parent.unwrap_or(path),
    }
}

/// Removes the permissions of the group and of others, which earlier versions granted. Skips a shared directory such as `/tmp`.
///
/// # Errors
/// If `path` is missing or belongs to another user.
pub fn make_private(path: &Path) -> io::Result<()> {
    const STICKY: u32 = 0o1000;
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & 0o077 == 0 || mode & STICKY != 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !0o077))
}
