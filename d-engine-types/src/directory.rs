//! Creates, locks and fsyncs the directory of a store.
//!
//! A backend that keeps files usually opens its directory like this:
//!
//! ```
//! use d_engine_types::directory::{FileLock, create_durably, create_file, sync_dir};
//!
//! # let dir = std::env::temp_dir().join(format!("d-engine-directory-example-{}", std::process::id()));
//! create_durably(&dir)?;
//! let lock = FileLock::of_directory(&dir)?; // Keep it for as long as the store is open.
//! assert!(matches!(FileLock::of_directory(&dir), Err(d_engine_types::Error::Locked { .. })));
//!
//! create_file(&dir.join("data"))?.sync_all()?;
//! sync_dir(&dir)?; // Without this, a power cut can lose the new file.
//! # std::fs::remove_dir_all(&dir)?;
//! # Ok::<(), d_engine_types::Error>(())
//! ```
//!
//! A store that creates, renames or removes files later should find them through an [`OpenDirectory`].
//!
//! File modes and directory fsyncs apply only on Unix.

mod open;

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::path::Path;

use crate::{Error, Result};
pub use open::OpenDirectory;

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
        let lock = lock.map_err(|error| Error::refused(format!("locking {}", dir.display()), error))?;
        lock.ok_or_else(|| Error::Locked { path: dir.display().to_string() })
    }

    /// Creates the file if necessary, and locks it exclusively. Returns `None` if another owner holds the lock.
    ///
    /// # Errors
    /// If the file cannot be opened, or its file system does not support locks.
    pub fn try_new(path: &Path) -> io::Result<Option<Self>> {
        let file = private_file().read(true).write(true).create(true).truncate(false).open(path)?;
        Self::try_exclusive(file)
    }

    /// Locks an open file or directory exclusively. Returns `None` if another owner holds a lock.
    ///
    /// # Errors
    /// If the file system does not support locks.
    pub fn try_exclusive(file: File) -> io::Result<Option<Self>> {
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

    /// Returns the locked file.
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
    match create_private(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        Err(_) if !dir.is_dir() => Err(io::ErrorKind::NotADirectory.into()),
        _ => sync_dir(parent),
    }
}

/// Creates a directory for its owner alone. It is durable once its parent is [fsynced](sync_dir).
///
/// # Errors
/// If `dir` exists, or its parent does not.
pub fn create_private(dir: &Path) -> io::Result<()> {
    let builder = &mut DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(builder, 0o700);
    builder.create(dir)
}

/// Creates an empty file for its owner alone, or truncates an existing file.
///
/// # Errors
/// If the file cannot be opened for writing.
pub fn create_file(path: &Path) -> io::Result<File> {
    private_file().write(true).create(true).truncate(true).open(path)
}

/// Creates or replaces a small file atomically, through `PATH.tmp`. It is durable once its directory is [fsynced](sync_dir).
///
/// # Errors
/// If the file cannot be written, fsynced or renamed. It then keeps its old contents.
#[doc(hidden)]
pub fn replace_file(path: &Path, contents: impl AsRef<[u8]>) -> io::Result<()> {
    let temporary = crate::compat::with_added_extension(path, "tmp");
    let mut file = create_file(&temporary)?;
    file.write_all(contents.as_ref())?;
    file.sync_all()?;
    drop(file);
    fs::rename(&temporary, path)
}

/// Returns options that create a file for its owner alone.
pub fn private_file() -> OpenOptions {
    #[cfg_attr(not(unix), allow(unused_mut))]
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Fsyncs a directory, which makes the creation, renaming and removal of its files durable.
///
/// # Errors
/// If the directory cannot be opened or fsynced.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(dir)?.sync_all() } else { Ok(()) }
}

/// Returns the directory that contains `path`, which is `.` for a bare name.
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
#[cfg(unix)]
pub fn make_private(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;

    const STICKY: u32 = 0o1000;
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & 0o077 == 0 || mode & STICKY != 0 {
        return Ok(());
    }
    fs::set_permissions(path, fs::Permissions::from_mode(mode & !0o077))
}

/// Leaves the permissions unchanged, because files on Windows inherit them from their directory.
///
/// # Errors
/// If `path` is missing.
#[cfg(windows)]
pub fn make_private(path: &Path) -> io::Result<()> {
    fs::metadata(path).map(drop)
}

/// Copies a directory recursively, without fsyncs. Follows symbolic links, and skips dangling links and special files such as sockets.
///
/// # Errors
/// If a file cannot be read or written.
#[doc(hidden)]
pub fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        match fs::metadata(&source) {
            Ok(found) if found.is_dir() => copy_dir(&source, &target)?,
            Ok(found) if found.is_file() => crate::platform::copy_file(&source, &target)?,
            Err(error) if error.kind() != io::ErrorKind::NotFound || !source.is_symlink() => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// The file in which the RocksDB and sled backends record the format of a directory.
#[doc(hidden)]
pub const FORMAT: &str = "FORMAT";

/// Returns whether `dir` has a [`FORMAT`] file.
///
/// # Errors
/// If the file does not contain `expected`: `Unsupported` for another backend, store or version, and `Corrupt` otherwise.
#[doc(hidden)]
pub fn has_format(dir: &Path, expected: &str) -> Result<bool> {
    let path = dir.join(FORMAT);
    let found = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        found => found.map_err(|error| Error::io(format!("reading {}", path.display()), error))?,
    };
    if found == expected.as_bytes() {
        return Ok(true);
    }
    let found = String::from_utf8_lossy(&found);
    let what =
        format!("{} contains \"{}\", but this build expects \"{}\"", path.display(), found.trim(), expected.trim());
    // The file has no checksum, so only one that no version could have written counts as damaged.
    let is_well_formed = matches!(
        found.strip_suffix('\n').unwrap_or_default().split(' ').collect::<Vec<_>>()[..],
        ["d-engine-rocksdb" | "d-engine-sled", "log" | "data", version] if version.parse().is_ok_and(|it: u32| it > 0)
    );
    Err(if is_well_formed { Error::unsupported(what) } else { Error::corrupt(what) })
}
