//! A file that writes its dirty pages back in steps before each fsync.
//!
//! A commit dirties up to 100 MiB. One fsync would queue all of that on the device, and the log's fsyncs would wait behind it. Steps alone
//! still saturate a volume with limited IOPS, so a commit that nothing waits for also pauses between them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use crate::unpoisoned;

/// The minimum number of dirty bytes in a step.
const STEP_BYTES: u64 = 512 << 10;
/// The same for steps with pauses, and the unit in which dirty bytes are located.
const REGION_BYTES: u64 = 128 << 10;
/// A pause lasts this many times as long as its step.
const PAUSE_FACTOR: u32 = 4;
/// Bounds the delay for a caller that starts to wait during a pause.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// Whether the files of a store pause between their steps.
#[derive(Debug, Default)]
pub(crate) struct Pauses {
    are_allowed: AtomicBool,
    total: Mutex<Duration>,
    /// Only this thread pauses. A copy of the store, which another one writes, must keep up with the writes.
    thread: Mutex<Option<ThreadId>>,
}

impl Pauses {
    pub(crate) fn assign_to(&self, thread: ThreadId) {
        *unpoisoned(self.thread.lock()) = Some(thread);
    }

    fn apply_to(&self, thread: ThreadId) -> bool {
        *unpoisoned(self.thread.lock()) == Some(thread)
    }

    pub(crate) fn allow(&self, are_allowed: bool) {
        self.are_allowed.store(are_allowed, Ordering::Relaxed);
    }

    pub(crate) fn are_allowed(&self) -> bool {
        self.are_allowed.load(Ordering::Relaxed)
    }

    /// Ends the pauses, and returns their total duration since the previous call.
    pub(crate) fn finish(&self) -> Duration {
        self.allow(false);
        std::mem::take(&mut *unpoisoned(self.total.lock()))
    }

    fn pause_after(&self, step: Duration) {
        if self.are_allowed() {
            let pause = PAUSE_MAX.min(step * PAUSE_FACTOR);
            *unpoisoned(self.total.lock()) += pause;
            thread::sleep(pause);
        }
    }
}

#[derive(Debug)]
pub(crate) struct PacedFile {
    backend: FileBackend,
    /// The same file. Without a spare descriptor, fsyncs are not paced.
    handle: Option<File>,
    /// The bytes that were written to each region since the last fsync.
    dirty: Mutex<BTreeMap<u64, u64>>,
    pauses: Arc<Pauses>,
}

impl PacedFile {
    pub(crate) fn wrap(file: File, pauses: &Arc<Pauses>) -> Arc<dyn StorageBackend> {
        let (handle, pauses) = (file.try_clone().ok(), Arc::clone(pauses));
        Arc::new(Self { handle, backend: FileBackend::new(file), dirty: Mutex::default(), pauses })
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
        *unpoisoned(self.dirty.lock()).entry(offset / REGION_BYTES).or_default() += data.len() as u64;
        self.backend.write(offset, data)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let dirty = std::mem::take(&mut *unpoisoned(self.dirty.lock()));
        if let Some(file) = &self.handle {
            let none = Pauses::default();
            let pauses = if self.pauses.apply_to(thread::current().id()) { &*self.pauses } else { &none };
            for range in steps(dirty, pauses) {
                let started = Instant::now();
                // The kernel reports a failed write only once, so the fsync would succeed after an error here.
                write_back(file, range)?;
                pauses.pause_after(started.elapsed());
            }
        }
        self.backend.sync_data()
    }
}

/// Divides the file into ranges with enough dirty bytes. The remainder is left to the fsync.
fn steps(dirty: BTreeMap<u64, u64>, pauses: &Pauses) -> impl Iterator<Item = Range<u64>> {
    let (mut start, mut pending) = (0, 0);
    dirty.into_iter().filter_map(move |(region, bytes)| {
        pending += bytes;
        (pending >= if pauses.are_allowed() { REGION_BYTES } else { STEP_BYTES }).then(|| {
            let range = start..(region + 1) * REGION_BYTES;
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
        let pauses = Pauses::default();
        assert_eq!(Vec::from_iter(steps(dirty.into(), &pauses)), [0..REGION_BYTES, REGION_BYTES..901 * REGION_BYTES]);
        pauses.allow(true);
        assert_eq!(steps(dirty.into(), &pauses).count(), 3);
    }

    #[test]
    fn pauses_are_bounded_and_end_with_their_commit() {
        let pauses = Pauses::default();
        pauses.allow(true);
        for total in [PAUSE_MAX, Duration::ZERO] {
            pauses.pause_after(Duration::from_secs(5));
            assert_eq!(pauses.finish(), total);
        }
    }
}
