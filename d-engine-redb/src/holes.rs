//! Punches holes into a file. Only Linux can, and not on every file system.

use std::fs::File;
use std::io;
use std::ops::Range;

/// Frees the disk space of a range, which then reads as zeros. The length of the file does not change.
#[cfg(target_os = "linux")]
pub(crate) fn punch(file: &File, bytes: Range<u64>) -> io::Result<()> {
    use rustix::fs::FallocateFlags as Flags;
    Ok(rustix::fs::fallocate(file, Flags::PUNCH_HOLE | Flags::KEEP_SIZE, bytes.start, bytes.end - bytes.start)?)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn punch(_: &File, _: Range<u64>) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
