//! Returns the space of deleted pairs. RocksDB compacts only when more is written, so an idle store would keep them.

use d_engine_core::Result;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, LiveFile};

use crate::error::Failures;

/// The files are compacted if they exceed twice the live data by this much.
const WASTE_BYTES_MIN: u64 = 16 << 20;
/// The size of the files in one key range. A compaction cannot be interrupted, and delays those that writes depend on.
const RANGE_BYTES: usize = 256 << 20;
/// The most that compacting a range is expected to write before it removes files. Files that only overlap the range count too.
const OUTPUT_BYTES_MAX: u64 = 4 * RANGE_BYTES as u64;

/// Compacts all keys if that is worthwhile, and returns whether it was.
pub(crate) fn compact(
    db: &DB,
    check_room: &dyn Fn(&str, u64) -> Result<()>,
    failures: &Failures,
    live_bytes: u64,
    must_stop: &dyn Fn() -> bool,
) -> Result<bool> {
    let doing = "compacting the table files";
    let list_files = || failures.read("listing the table files", db.live_files());
    let files = list_files()?;
    let bytes_max = live_bytes.saturating_mul(2).saturating_add(WASTE_BYTES_MIN);
    if total_bytes(&files) <= bytes_max {
        return Ok(false);
    }
    let mut options = CompactOptions::default();
    options.set_exclusive_manual_compaction(false);
    // The last level can hold deleted pairs that a view needed during an earlier compaction.
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    for range in bounds(files).windows(2).take_while(|_| !must_stop()) {
        failures.check()?;
        check_room(doing, live_bytes.min(OUTPUT_BYTES_MAX))?;
        db.compact_range_opt(range[0].as_ref(), range[1].as_ref(), &options);
    }
    // Once a compaction has filled the disk, RocksDB silently skips those whose input exceeds the free space. The caller must retry.
    let bytes = total_bytes(&list_files()?);
    if bytes > bytes_max && !must_stop() {
        check_room(doing, bytes.min(OUTPUT_BYTES_MAX))?;
    }
    Ok(true)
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
