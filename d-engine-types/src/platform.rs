//! File operations that `std` provides differently on Unix and on Windows. This module is not part of the public API.

#[cfg(windows)]
pub mod open_file;

use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io;
#[cfg(unix)]
pub use std::os::unix::fs::FileExt;
#[cfg(unix)]
use std::os::unix::{ffi::OsStringExt as _, fs::MetadataExt as _};
use std::path::Path;

/// Opens a file in order to fsync it, which requires write access on Windows.
pub fn open_for_sync(path: &Path) -> io::Result<File> {
    File::options().read(true).write(cfg!(windows)).open(path)
}

/// Copies a file. Windows cannot read a locked file, so the copy of a lock file that is in use is empty.
pub fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    match std::fs::copy(from, to) {
        Err(error) if is_locked(&error) && from.ends_with("LOCK") => File::create(to).map(drop),
        copied => copied.map(drop),
    }
}

/// Returns whether Windows has refused access to a file because of another handle.
pub fn is_locked(error: &io::Error) -> bool {
    const ERROR_SHARING_VIOLATION: i32 = 32;
    const ERROR_LOCK_VIOLATION: i32 = 33;
    cfg!(windows) && matches!(error.raw_os_error(), Some(ERROR_SHARING_VIOLATION | ERROR_LOCK_VIOLATION))
}

/// Returns the disk space that a file occupies. On Windows, files are not sparse by default, so that is its length.
pub fn allocated_bytes(file: &Metadata) -> u64 {
    #[cfg(unix)]
    return file.blocks() * 512;
    #[cfg(windows)]
    file.len()
}

/// Returns the number of a file's names, or 0 if they are not counted.
#[cfg_attr(windows, expect(unused_variables))]
pub fn links(file: &Metadata) -> u64 {
    #[cfg(unix)]
    return file.nlink();
    #[cfg(windows)]
    0
}

/// Identifies the file system of a file. Returns 0 on Windows.
#[cfg_attr(windows, expect(unused_variables))]
pub fn device(file: &Metadata) -> u64 {
    #[cfg(unix)]
    return file.dev();
    #[cfg(windows)]
    0
}

/// Something that identifies a file system.
#[derive(Clone, Copy)]
#[cfg_attr(windows, expect(dead_code))]
pub(crate) enum OnVolume<'a> {
    Path(&'a Path),
    File(&'a File),
}

/// Returns the total and the free bytes of a file system. Some report a total of 0.
#[cfg(unix)]
pub(crate) fn volume_bytes(place: OnVolume<'_>) -> Option<[u64; 2]> {
    let space = match place {
        OnVolume::Path(path) => rustix::fs::statvfs(path).ok()?,
        OnVolume::File(file) => rustix::fs::fstatvfs(file).ok()?,
    };
    Some([space.f_blocks, space.f_bavail].map(|blocks| blocks.saturating_mul(space.f_frsize)))
}

/// The size of a file system is not known on Windows.
#[cfg(windows)]
pub(crate) fn volume_bytes(_: OnVolume<'_>) -> Option<[u64; 2]> {
    None
}

/// Converts bytes to a path. On Windows, invalid UTF-8 is replaced.
pub fn os_string(bytes: Vec<u8>) -> OsString {
    #[cfg(unix)]
    return OsString::from_vec(bytes);
    #[cfg(windows)]
    String::from_utf8_lossy(&bytes).into_owned().into()
}

/// Reads and writes at an offset. Unlike their Unix counterparts, these methods move the file's cursor.
#[cfg(windows)]
pub trait FileExt: std::os::windows::fs::FileExt {
    /// Fills `buffer`, or fails with `UnexpectedEof`.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < buffer.len() {
            match self.seek_read(&mut buffer[done..], offset + done as u64)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => done += count,
            }
        }
        Ok(())
    }

    /// Writes all of `data`.
    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < data.len() {
            match self.write_at(&data[done..], offset + done as u64)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                count => done += count,
            }
        }
        Ok(())
    }

    /// Writes a prefix of `data`, and returns its length.
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<usize> {
        self.seek_write(data, offset)
    }
}

#[cfg(windows)]
impl FileExt for File {}
