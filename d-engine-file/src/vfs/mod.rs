//! The few file operations that this crate needs, behind one trait.
//!
//! [`OsDisk`] is the operating system. Tests substitute the simulated disk of `vfs::sim` (feature `simulated-disk`), which
//! loses unsynced pages, tears writes or fails them. Files and directories are readable by their owner alone.

#[cfg(target_os = "linux")]
mod direct;
mod os_disk;
mod pinned_disk;
mod read_only;
#[cfg(any(test, feature = "simulated-disk"))]
pub mod sim;

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

pub use os_disk::OsDisk;
pub(crate) use pinned_disk::PinnedDisk;
pub use read_only::ReadOnlyDisk;

/// One open file. Positioned reads and writes only, from any thread.
pub trait VfsFile: Debug + Send + Sync {
    /// Fills `buffer` from `offset`; a file that ends before is an `UnexpectedEof`.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Advises the system that these bytes are read soon, so that the disk may fetch them all at once.
    fn will_read(&self, _offset: u64, _len: u64) {}

    /// Advises the system to drop these bytes from its page cache, so that the next read reaches the disk.
    fn forget(&self, _offset: u64, _len: u64) {}

    /// Writes all of `data` at `offset`. Durable only after [`VfsFile::sync_data`].
    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()>;

    /// Writes the beginning of `data`, as much as the system takes at once; after an error nothing of it.
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<usize> {
        self.write_all_at(data, offset).map(|()| data.len())
    }

    /// Like [`VfsFile::write_at`], for data in several parts.
    fn write_vectored_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        self.write_at(&Vec::from_iter(parts.iter().map(|part| &**part)).concat(), offset)
    }

    /// Makes the file `len` bytes long where it is shorter, with space on the disk for what it gains, which reads as zeros.
    /// Durable only after [`VfsFile::sync_data`]. Much cheaper than writing these zeros; but the first write to each part
    /// of them costs the journal of the file system something.
    fn allocate(&self, len: u64) -> io::Result<()> {
        fill_with_zeros(self, self.len()?, len)
    }

    /// Makes written data, and the length if it changed, durable (`fdatasync`).
    fn sync_data(&self) -> io::Result<()>;

    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file has lost its last name: what is written to it then is gone once it is closed.
    fn is_removed(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Frees the last `bytes` of a file that [is removed](VfsFile::is_removed), and returns whether more is left to free.
    /// A file that still has a name, such as a hard link, is left unchanged.
    fn free_tail(&self, _bytes: u64) -> io::Result<bool> {
        Ok(false)
    }

    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Bytes of zeros that are written and synced in one step.
pub(crate) const ZEROS_STEP: u64 = 1 << 20;

/// Bytes of zeros in one write. Linux sizes a page cache folio by the write that creates it, and each later append and fsync then
/// visits every block of its folio.
const ZEROS_PER_WRITE: u64 = 64 << 10;

/// Writes zeros from `from` to `to` and syncs every mebibyte: a sync of another file may have to wait for all dirty pages.
pub(crate) fn fill_with_zeros(file: &(impl VfsFile + ?Sized), from: u64, to: u64) -> io::Result<()> {
    let zeros = vec![0; to.saturating_sub(from).min(ZEROS_PER_WRITE) as usize];
    for at in (from..to).step_by(ZEROS_PER_WRITE as usize) {
        let end = to.min(at + ZEROS_PER_WRITE);
        file.write_all_at(&zeros[..(end - at) as usize], at)?;
        if end == to || (end - from).is_multiple_of(ZEROS_STEP) {
            file.sync_data()?;
        }
    }
    Ok(())
}

/// Writes all `parts`; an error comes with how many bytes were written before it.
pub(crate) fn write_whole(
    file: &dyn VfsFile,
    mut parts: &mut [IoSlice<'_>],
    offset: u64,
) -> Result<(), (usize, io::Error)> {
    let mut written = 0;
    while !parts.is_empty() {
        let at = offset + written as u64;
        let result = match &*parts {
            [only] => file.write_at(only, at),
            several => file.write_vectored_at(several, at),
        };
        match result {
            Ok(0) => return Err((written, io::ErrorKind::WriteZero.into())),
            Ok(more) => {
                written += more;
                IoSlice::advance_slices(&mut parts, more);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err((written, error)),
        }
    }
    Ok(())
}

/// A directory that is held open, so that syncing it takes no new file descriptor: there may be none just then.
pub trait VfsDir: Debug + Send + Sync {
    /// Makes the names in the directory durable.
    fn sync(&self) -> io::Result<()>;
}

/// A lock on a directory; dropping it releases it.
pub trait VfsLock: Debug + Send + Sync {}

/// A file system.
pub trait Vfs: Debug + Send + Sync {
    /// Makes the directory and its missing parents; the entries of those it made are durable on return.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>>;

    /// Makes a new, empty file, in place of one that is there.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>>;

    /// Gives a file another name, replacing what has it. Durable after [`Vfs::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// The names in a directory, in no order.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Holds a directory open for many syncs. `None`: [`Vfs::sync_dir`] does as well.
    fn hold_dir(&self, _path: &Path) -> io::Result<Option<Arc<dyn VfsDir>>> {
        Ok(None)
    }

    /// Makes a directory readable by its owner alone; earlier versions made them readable by all.
    fn make_private(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// The free space of the file system that holds the directory `path`, if it is known.
    fn free_bytes(&self, _path: &Path) -> Option<u64> {
        None
    }

    /// Locks `path`, made if needed, against every other process and handle; `None` if it is locked.
    fn try_lock(&self, path: &Path) -> io::Result<Option<Box<dyn VfsLock>>>;
}
