//! The system calls that `std` lacks, on Unix.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
pub(crate) use std::os::unix::fs::symlink as link_directory;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Mode, OFlags, openat};
use rustix::process::{Pid, Resource, getrlimit, setpriority_process};
use rustix::time::{ClockId, clock_gettime};

pub(crate) fn inode(file: &std::fs::Metadata) -> u64 {
    file.ino()
}

/// A directory whose files are opened through its descriptor.
#[derive(Debug)]
pub(crate) struct Dir(File);

impl Dir {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        File::open(path).map(Self)
    }

    /// Opens a file for reading and writing.
    pub(crate) fn open_file(&self, name: &str) -> io::Result<File> {
        Ok(openat(&self.0, name, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?.into())
    }

    /// Opens or creates a private file, and makes its name durable.
    pub(crate) fn create_file(&self, name: &str) -> io::Result<File> {
        let file = openat(&self.0, name, OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)?;
        self.0.sync_all()?;
        Ok(file.into())
    }
}

/// Opens a file or a directory in order to lock it.
pub(crate) fn open_for_lock(path: &Path) -> io::Result<File> {
    File::open(path)
}

pub(crate) fn monotonic_time() -> Duration {
    #[cfg(target_os = "linux")]
    let time = clock_gettime(ClockId::Boottime);
    #[cfg(not(target_os = "linux"))]
    let time = clock_gettime(ClockId::Monotonic);
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or_default())
}

pub(crate) fn cpu_seconds() -> Option<u64> {
    Some(clock_gettime(ClockId::ProcessCPUTime).tv_sec.unsigned_abs())
}

pub(crate) fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Returns `ulimit -v` and `ulimit -d`, in bytes.
pub(crate) fn memory_limits() -> [Option<u64>; 2] {
    [Resource::As, Resource::Data].map(|resource| getrlimit(resource).current)
}

/// Sets the nice value of a thread, given its id in the kernel.
pub(crate) fn set_priority(thread: i32, nice: i32) -> io::Result<()> {
    let thread = Pid::from_raw(thread).ok_or(io::ErrorKind::InvalidInput)?;
    Ok(setpriority_process(Some(thread), nice)?)
}

/// Whether `path` is a directory on another mount than its parent.
pub(crate) fn is_mount_point(path: &Path) -> bool {
    let (Ok(own), Ok(parent)) = (path.symlink_metadata(), path.join("..").metadata()) else { return false };
    // A bind mount may have its parent's device. Renaming `.` always fails, but Linux compares the mounts first.
    let is_bound = || {
        std::fs::rename(path.join("."), path.join("../."))
            .is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
    };
    own.is_dir() && (own.dev() != parent.dev() || is_bound())
}

pub(crate) fn is_same_directory(one: &Path, other: &Path) -> bool {
    matches!((one.metadata(), other.metadata()), (Ok(one), Ok(other)) if (one.dev(), one.ino()) == (other.dev(), other.ino()))
}

/// Whether both paths exist and belong to one user. Links are not followed.
pub(crate) fn have_same_owner(one: &Path, other: &Path) -> bool {
    let owner = |path: &Path| path.symlink_metadata().ok().map(|found| found.uid());
    owner(one).is_some_and(|user| Some(user) == owner(other))
}
