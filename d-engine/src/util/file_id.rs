//! The identity of a file, which a rename or a remount keeps, and a copy does not.

use std::path::Path;
use std::time::UNIX_EPOCH;

use d_engine_core::Result;

use super::fs::io_error;
use super::os::inode;

/// A part is 0 if the system does not report it.
#[derive(Clone, Copy, Default)]
pub(crate) struct FileId {
    pub(crate) inode: u64,
    pub(crate) born_ns: u64,
}

impl FileId {
    pub(crate) fn of(path: &Path) -> Result<Self> {
        let file = path.metadata().map_err(io_error("reading", path))?;
        let born = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(Self { inode: inode(&file), born_ns: born.map_or(0, |since| since.as_nanos() as u64) })
    }

    pub(crate) fn is_unknown(self) -> bool {
        self.inode == 0 && self.born_ns == 0
    }

    /// Whether nothing shows that `other` is a different file.
    pub(crate) fn is(self, other: Self) -> bool {
        let has_birth_times = self.born_ns != 0 && other.born_ns != 0;
        if has_birth_times && self.born_ns != other.born_ns {
            return false;
        }
        // Linux cannot copy a birth time, and some of its file systems renumber their inodes when they are mounted.
        has_birth_times && cfg!(target_os = "linux") || self.inode == other.inode
    }
}
