//! The Windows counterpart of `unix.rs`. Measurements that `std` does not provide are unknown.

use std::fs::File;
use std::io;
pub(crate) use std::os::windows::fs::symlink_dir as link_directory;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

#[derive(Debug)]
pub(crate) struct Dir(PathBuf);

impl Dir {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        path.canonicalize().map(Self)
    }

    pub(crate) fn open_file(&self, name: &str) -> io::Result<File> {
        File::options().read(true).write(true).open(self.0.join(name))
    }

    pub(crate) fn create_file(&self, name: &str) -> io::Result<File> {
        File::options().read(true).write(true).create(true).truncate(false).open(self.0.join(name))
    }
}

pub(crate) fn inode(_: &std::fs::Metadata) -> u64 {
    0
}

/// The standard library does not expose owners, so this is never certain.
pub(crate) fn have_same_owner(_: &Path, _: &Path) -> bool {
    false
}

/// Windows cannot lock a directory, so an empty file represents it. That file is elsewhere, because the holder of the lock moves the
/// directory's contents.
pub(crate) fn open_for_lock(path: &Path) -> io::Result<File> {
    if !path.is_dir() {
        return File::open(path);
    }
    let id = d_engine_core::checksum(&[path.canonicalize()?.as_os_str().as_encoded_bytes()]);
    Dir(std::env::temp_dir()).create_file(&format!("d-engine-{id:08x}.lock"))
}

pub(crate) fn monotonic_time() -> Duration {
    /// Like the time since boot on Unix, the result is never close to zero.
    const OFFSET: Duration = Duration::from_secs(24 * 60 * 60);
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    OFFSET + ORIGIN.elapsed()
}

pub(crate) fn cpu_seconds() -> Option<u64> {
    None
}

pub(crate) fn open_files_max() -> Option<u64> {
    None
}

pub(crate) fn memory_limits() -> [Option<u64>; 2] {
    [None; 2]
}

pub(crate) fn set_priority(_thread: i32, _nice: i32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// A mounted folder is a link, which can be renamed.
pub(crate) fn is_mount_point(_: &Path) -> bool {
    false
}

pub(crate) fn is_same_directory(one: &Path, other: &Path) -> bool {
    matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}
