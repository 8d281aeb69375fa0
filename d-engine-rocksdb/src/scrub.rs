//! Verifies the files of an open database through a second, read-only instance, which has its own empty cache.

use std::path::Path;

use d_engine_core::{Error, Result, Scrubber};
use rocksdb::{DB, ReadOptions};

use crate::error::Failures;
use crate::options;

/// Obsolete files cannot be deleted during a slice, so slices are short.
const SLICE_BYTES: usize = 64 << 20;
const STEP_BYTES: usize = 1 << 20;
const CACHE_BYTES: usize = 8 << 20;
const OPEN_FILES_MAX: i32 = 32;

/// Reads the pairs from `start` on in the files at `path`, which `db` has open. Returns the key at which to continue, if any.
pub(crate) fn read_slice(
    db: &DB,
    path: &Path,
    start: &[u8],
    failures: &Failures,
    scrubber: &mut dyn Scrubber,
) -> Result<Option<Vec<u8>>> {
    failures.read("pausing the deletion of files", db.disable_file_deletions())?;
    let read = match read(path, start, failures, scrubber) {
        // The manifest may have been read while it was being written. Real damage is found again.
        Err(Error::Corrupt { .. }) => read(path, start, failures, scrubber),
        read => read,
    };
    failures.read("resuming the deletion of files", db.enable_file_deletions())?;
    read
}

fn read(path: &Path, start: &[u8], failures: &Failures, scrubber: &mut dyn Scrubber) -> Result<Option<Vec<u8>>> {
    let mut options = options::data(CACHE_BYTES, &Default::default())?;
    options.set_max_open_files(OPEN_FILES_MAX);
    let db = failures.read("scrubbing", DB::open_for_read_only(&options, path, false))?;
    let mut reading = ReadOptions::default();
    reading.fill_cache(false);
    let mut pairs = db.raw_iterator_opt(reading);
    pairs.seek(start);
    let (mut bytes, mut paced) = (0, 0);
    while bytes < SLICE_BYTES
        && let Some((key, value)) = pairs.item()
    {
        bytes += key.len() + value.len();
        if bytes - paced >= STEP_BYTES {
            scrubber.pace(bytes - std::mem::replace(&mut paced, bytes))?;
        }
        pairs.next();
    }
    failures.read("scrubbing", pairs.status())?;
    scrubber.pace(bytes - paced)?;
    Ok(pairs.key().map(<[u8]>::to_vec))
}
