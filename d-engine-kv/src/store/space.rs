//! The space of the file system that holds a file.

use std::fs::File;

/// In bytes.
pub(crate) struct Space {
    pub(crate) free: u64,
    #[cfg(unix)]
    pub(crate) total: u64,
}

impl Space {
    /// Returns `None` if the file system does not report its size.
    #[cfg(unix)]
    pub(crate) fn around(file: &File) -> Option<Self> {
        let space = rustix::fs::fstatvfs(file).ok()?;
        let [free, total] = [space.f_bavail, space.f_blocks].map(|blocks| blocks.saturating_mul(space.f_frsize));
        (total > 0).then_some(Self { free, total })
    }

    /// The space is not known on Windows.
    #[cfg(windows)]
    pub(crate) const fn around(_: &File) -> Option<Self> {
        None
    }
}
