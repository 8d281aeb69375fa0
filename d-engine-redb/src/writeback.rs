//! A file that writes its dirty pages back in steps before each fsync.
//!
//! A commit dirties up to 100 MiB. One fsync would queue all of that on the device, and the log's fsyncs would wait behind it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use crate::unpoisoned;

/// The size of a region of the file, and the minimum number of dirty bytes in a step.
const STEP_BYTES: u64 = 512 << 10;

#[derive(Debug)]
pub(crate) struct PacedFile {
    backend: FileBackend,
    /// The same file. Without a spare descriptor, fsyncs are not paced.
    handle: Option<File>,
    /// The bytes that were written to each region since the last fsync.
    dirty: Mutex<BTreeMap<u64, u64>>,
}

impl PacedFile {
    pub(crate) fn wrap(file: File) -> Arc<dyn StorageBackend> {
        Arc::new(Self { handle: file.try_clone().ok(), backend: FileBackend::new(file), dirty: Mutex::default() })
    }
}

impl StorageBackend for PacedFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.backend.len()
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        self.backend.set_len(bytes)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.backend.read(offset, out)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        *unpoisoned(self.dirty.lock()).entry(offset / STEP_BYTES).or_default() += data.len() as u64;
        self.backend.write(offset, data)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let dirty = std::mem::take(&mut *unpoisoned(self.dirty.lock()));
        if let Some(file) = &self.handle {
            // The kernel reports a failed write only once, so the fsync would succeed after an error here.
            steps(dirty).try_for_each(|range| write_back(file, range))?;
        }
        self.backend.sync_data()
    }
}

/// Divides the file into ranges with enough dirty bytes. The remainder is left to the fsync.
fn steps(dirty: BTreeMap<u64, u64>) -> impl Iterator<Item = Range<u64>> {
    let (mut start, mut pending) = (0, 0);
    dirty.into_iter().filter_map(move |(region, bytes)| {
        pending += bytes;
        (pending >= STEP_BYTES).then(|| {
            let range = start..(region + 1) * STEP_BYTES;
            (start, pending) = (range.end, 0);
            range
        })
    })
}

/// Writes the dirty pages of a range to the device, and waits for them. This does not make them durable.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "neither the standard library nor rustix has sync_file_range")]
fn write_back(file: &File, range: Range<u64>) -> io::Result<()> {
    use std::ffi::{c_int, c_uint};
    use std::io::ErrorKind::{PermissionDenied, Unsupported};
    use std::os::fd::AsRawFd as _;

    const WRITE_AND_WAIT: c_uint = 7;
    // SAFETY: glibc and musl both have this signature, and the call takes no pointers.
    unsafe extern "C" {
        safe fn sync_file_range(fd: c_int, offset: i64, bytes: i64, flags: c_uint) -> c_int;
    }
    let (offset, bytes) = (range.start.cast_signed(), (range.end - range.start).cast_signed());
    if sync_file_range(file.as_raw_fd(), offset, bytes, WRITE_AND_WAIT) == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    // A sandbox may refuse the call. A file system may refuse a write in the same way, but accepts a call without flags.
    let is_blocked =
        matches!(error.kind(), Unsupported | PermissionDenied) && sync_file_range(file.as_raw_fd(), 0, 0, 0) != 0;
    if is_blocked { Ok(()) } else { Err(error) }
}

#[cfg(not(target_os = "linux"))]
fn write_back(_file: &File, _range: Range<u64>) -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_follow_the_dirty_bytes_instead_of_the_size_of_the_file() {
        let dirty = [(0, STEP_BYTES), (5, STEP_BYTES / 2), (900, STEP_BYTES / 2), (901, 1)];
        assert_eq!(Vec::from_iter(steps(dirty.into())), [0..STEP_BYTES, STEP_BYTES..901 * STEP_BYTES]);
    }
}
