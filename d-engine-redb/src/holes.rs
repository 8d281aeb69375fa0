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

/// Whether the file system keeps the space of a hole until the rest of its extent is gone too, although `st_blocks` falls at once.
#[cfg(target_os = "linux")]
pub(crate) fn frees_only_whole_extents(file: &File) -> bool {
    const BTRFS_SUPER_MAGIC: u32 = 0x9123_683e;
    rustix::fs::fstatfs(file).is_ok_and(|volume| volume.f_type as u32 == BTRFS_SUPER_MAGIC)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn frees_only_whole_extents(_: &File) -> bool {
    false
}

/// Makes the space of unused extents available. btrfs does that when it commits, by default every 30 s, and not at an fsync.
#[cfg(target_os = "linux")]
pub(crate) fn release_extents(file: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(file)?)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn release_extents(_: &File) -> io::Result<()> {
    Ok(())
}
