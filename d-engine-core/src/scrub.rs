//! Scrubbing: reading stored data in the background, to find damage before the data is needed.

use std::ops::Bound;

use bytes::Bytes;

use crate::{Direction, Error, KeyRange, KvStore, LogStore, Result};

/// The approximate size of one read.
const STEP_BYTES: usize = 1 << 20;
const STEP_PAIRS_MAX: usize = 4096;
const CONGESTED_PAIRS_MAX: usize = 32;

/// Paces a store's scrub, and receives its findings. `()` neither waits nor records anything.
///
/// The node implements this trait. A store calls it from its `scrub` method:
///
/// ```
/// # use {d_engine_core::*, std::path::PathBuf};
/// fn scrub(files: &[(PathBuf, SnapshotChecksum)], scrubber: &mut dyn Scrubber) -> Result<()> {
///     for (path, checksum) in files {
///         let bytes = std::fs::read(path)?;
///         if SnapshotChecksum::of(&bytes) != *checksum {
///             return Err(Error::corrupt(format!("{}: checksum mismatch", path.display())));
///         }
///         scrubber.pace(bytes.len())?;
///     }
///     Ok(())
/// }
/// ```
///
/// A scrub runs on its own thread, concurrently with all other calls. It should bypass the store's caches, and must not report data that
/// is being written or removed as damage. It returns [`Error::Corrupt`], naming the file, for damage that it cannot repair.
pub trait Scrubber: Send {
    /// Reports that `bytes` more have been read. This may sleep, so do not hold a lock.
    ///
    /// # Errors
    /// Fails if the scrub is cancelled. Return the error unchanged.
    fn pace(&mut self, bytes: usize) -> Result<()>;

    /// Waits long enough for a passing fault to end. A store that repairs or remembers damage calls this first, and then reads the
    /// data again. Do not hold a lock. The default does not wait.
    ///
    /// # Errors
    /// Fails if the scrub is cancelled. Return the error unchanged.
    fn pause(&mut self) -> Result<()> {
        Ok(())
    }

    /// Reports damage that the store has repaired from an intact copy of the data.
    fn repaired(&mut self, damage: Error);
}

impl Scrubber for () {
    fn pace(&mut self, _: usize) -> Result<()> {
        Ok(())
    }

    fn repaired(&mut self, _: Error) {}
}

/// Reads every entry that is in the log when the call begins and is not removed meanwhile.
pub(crate) async fn read_entries(log: &(impl LogStore + ?Sized), scrubber: &mut dyn Scrubber) -> Result<()> {
    let (mut next, last) = (log.purged().index + 1, log.last_index());
    while next <= last {
        match log.read_limited(next..=last, STEP_BYTES).await {
            Ok(entries) if entries.is_empty() => break,
            Ok(entries) => {
                next += entries.len() as u64;
                scrubber.pace(entries.iter().map(|entry| entry.encoded_len()).sum())?;
            }
            Err(Error::Compacted { first }) => next = first.max(next + 1),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Reads every pair of a store in short scans. This is the default [`KvStore::scrub`], for an override to build on.
///
/// # Errors
/// Returns the errors of the store and of the scrubber.
pub fn scrub_pairs(store: &(impl KvStore + ?Sized), scrubber: &mut dyn Scrubber) -> Result<()> {
    // A fixed end, so that the scrub does not chase the keys that are being appended.
    let Some((end, _)) = store.scan(KeyRange::ALL, 1, Direction::Backward)?.pop() else { return Ok(()) };
    let (mut last, mut limit) = (None::<Bytes>, 1);
    while last.as_ref() != Some(&end) {
        let start = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut pairs = store.scan_within(
            KeyRange { start, end: Bound::Included(&end[..]) },
            limit,
            STEP_BYTES,
            Direction::Forward,
        )?;
        let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        let limit_max = if store.is_congested() { CONGESTED_PAIRS_MAX } else { STEP_PAIRS_MAX };
        limit = (pairs.len() * STEP_BYTES / bytes.max(1)).clamp(1, limit_max.min(2 * limit));
        let Some((key, _)) = pairs.pop() else { break };
        last = Some(key);
        scrubber.pace(bytes)?;
    }
    Ok(())
}
