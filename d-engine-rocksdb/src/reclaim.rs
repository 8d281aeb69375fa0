//! Returns the space of deleted pairs. RocksDB compacts only when more is written, so an idle store would keep them.

use d_engine_core::{Error, Result};
use rocksdb::properties::BACKGROUND_ERRORS;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, LiveFile};

use crate::error::Failures;
use crate::flush::{check_running, flush_memtables};

const DOING: &str = "compacting the table files";
/// The files are compacted if they exceed twice the live data by this much.
const WASTE_BYTES_MIN: u64 = 16 << 20;
/// The size of the files in one key range. A compaction cannot be interrupted, and delays those that writes depend on.
const RANGE_BYTES: usize = 256 << 20;
/// The most that compacting a range is expected to write before it removes files. Files that only overlap the range count too.
const OUTPUT_BYTES_MAX: u64 = 4 * RANGE_BYTES as u64;

/// Whether the files occupy much more than the live data.
pub(crate) fn is_worthwhile(db: &DB, failures: &Failures, live_bytes: u64) -> Result<bool> {
    Ok(total_bytes(&list_files(db, failures)?) > live_bytes.saturating_mul(2).saturating_add(WASTE_BYTES_MIN))
}

/// The most live data with which a compaction is worthwhile, and fits in `room_bytes`.
pub(crate) fn limit(db: &DB, failures: &Failures, room_bytes: u64) -> Option<u64> {
    let worthwhile = total_bytes(&list_files(db, failures).ok()?).saturating_sub(WASTE_BYTES_MIN) / 2;
    Some(if room_bytes < OUTPUT_BYTES_MAX { worthwhile.min(room_bytes) } else { worthwhile })
}

/// Returns `NoSpace` unless there is room to rewrite `bytes`, one range at a time.
pub(crate) fn check_fits(check_room: &dyn Fn(&str, u64) -> Result<()>, bytes: u64) -> Result<()> {
    check_room(DOING, bytes.min(OUTPUT_BYTES_MAX))
}

/// Compacts all keys.
pub(crate) fn compact(
    db: &DB,
    check_room: &dyn Fn(&str, u64) -> Result<()>,
    failures: &Failures,
    live_bytes: u64,
    must_stop: &dyn Fn() -> bool,
) -> Result<()> {
    let count_errors = || failures.read("counting the failed compactions", db.property_int_value(BACKGROUND_ERRORS));
    let files = list_files(db, failures)?;
    let mut options = CompactOptions::default();
    options.set_exclusive_manual_compaction(false);
    // The last level can hold deleted pairs that a view needed during an earlier compaction.
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    for range in bounds(files).windows(2).take_while(|_| !must_stop()) {
        failures.check()?;
        check_fits(check_room, live_bytes)?;
        check_running(db, failures, DOING)?;
        db.compact_range_opt(range[0].as_ref(), range[1].as_ref(), &options);
    }
    // RocksDB does not report a compaction that ran out of space, or that it skipped after another one did. The caller must retry.
    if !must_stop() && count_errors()?.is_some_and(|count| count > 0) && is_worthwhile(db, failures, live_bytes)? {
        // Any other failure has stopped RocksDB, and a flush reports it.
        check_fits(check_room, 0)?;
        flush_memtables(db, failures, DOING)?;
        return Err(Error::NoSpace { doing: DOING.to_owned() });
    }
    Ok(())
}

fn list_files(db: &DB, failures: &Failures) -> Result<Vec<LiveFile>> {
    failures.read("listing the table files", db.live_files())
}

fn total_bytes(files: &[LiveFile]) -> u64 {
    files.iter().map(|file| file.size as u64).sum()
}

/// Splits all keys into ranges. The first and the last bound are `None`.
fn bounds(mut files: Vec<LiveFile>) -> Vec<Option<Vec<u8>>> {
    files.sort_by(|one, other| one.end_key.cmp(&other.end_key));
    let (mut bounds, mut bytes) = (vec![None], 0);
    for file in files {
        bytes += file.size;
        if bytes >= RANGE_BYTES {
            bounds.push(file.end_key);
            bytes = 0;
        }
    }
    bounds.push(None);
    bounds
}
