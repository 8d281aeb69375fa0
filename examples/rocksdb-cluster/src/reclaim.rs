//! Frees the space of deleted documents on a nearly full disk.
//!
//! A deletion only writes a tombstone, and RocksDB compacts only when more data arrives. A compaction removes its input after it has
//! written its output, so this compacts one small key range at a time, and each one makes room for the next.

use std::path::Path;

use d_engine::state_machine::{Error, Result};
use rocksdb::properties::BACKGROUND_ERRORS;
use rocksdb::{BottommostLevelCompaction, CompactOptions, LiveFile};

use crate::database::{COMPACTION_BYTES_MAX, DOCUMENTS, Database, TAGS, translate};

/// What a compaction leaves free for the log and the memtables.
const KEPT_FREE_BYTES: u64 = 8 << 20;

impl Database {
    pub(crate) fn reclaim_space(&self, check_cancelled: &dyn Fn() -> Result<()>) -> Result<()> {
        // The latest tombstones are only in the memtables.
        self.flush()?;
        // A manual compaction returns no error.
        let failures = || self.db.property_int_value(BACKGROUND_ERRORS).map_err(translate);
        let before = failures()?;
        // The records of clients are never deleted.
        [DOCUMENTS, TAGS].into_iter().try_for_each(|family| self.compact_tombstones(family, check_cancelled))?;
        if failures()? == before {
            return Ok(());
        }
        // RocksDB keeps accepting writes only if the compaction has run out of space.
        self.check_writable()?;
        Err(Error::NoSpace { doing: "compacting the documents".into() })
    }

    fn compact_tombstones(&self, family: &str, check_cancelled: &dyn Fn() -> Result<()>) -> Result<()> {
        let mut options = CompactOptions::default();
        // The last level can hold deleted documents that a view needed during an earlier compaction.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        let mut start = Vec::new();
        loop {
            check_cancelled()?;
            let mut files = self.db.live_files().map_err(translate)?;
            files.retain(|file| file.column_family_name == family && last_key(file) >= &start[..]);
            let with_tombstones = files.iter().filter(|file| file.num_deletions > 0);
            let Some(first) = with_tombstones.map(first_key).min() else { break };
            let first = first.max(&start[..]);
            // The range ends with the first file that ends in it.
            let Some(last) = files.iter().map(last_key).filter(|last| *last >= first).min() else { break };
            self.check_room(&files)?;
            self.db.compact_range_cf_opt(self.family(family), Some(first), Some(last), &options);
            start = [last, b"\0"].concat();
        }
        Ok(())
    }

    /// Fails unless one compaction of these files fits. A snapshot's hard links keep the old files alive, so the room can run out.
    /// The node then replaces that snapshot, and calls again.
    fn check_room(&self, files: &[LiveFile]) -> Result<()> {
        let needed = live_bytes(files).min(COMPACTION_BYTES_MAX) + KEPT_FREE_BYTES;
        if free_bytes(self.db.path())? < needed {
            let doing = format!("compacting the documents, which needs {} MiB free", needed.div_ceil(1 << 20));
            return Err(Error::NoSpace { doing });
        }
        Ok(())
    }
}

/// Estimates what remains of these files if each tombstone removes one value of average size.
fn live_bytes(files: &[LiveFile]) -> u64 {
    let bytes: u64 = files.iter().map(|file| file.size as u64).sum();
    let tombstones: u64 = files.iter().map(|file| file.num_deletions).sum();
    let values = files.iter().map(|file| file.num_entries).sum::<u64>().saturating_sub(tombstones);
    bytes / values.max(1) * values.saturating_sub(tombstones)
}

fn first_key(file: &LiveFile) -> &[u8] {
    file.start_key.as_deref().unwrap_or_default()
}

fn last_key(file: &LiveFile) -> &[u8] {
    file.end_key.as_deref().unwrap_or_default()
}

#[cfg(unix)]
fn free_bytes(dir: &Path) -> Result<u64> {
    let volume = rustix::fs::statvfs(dir).map_err(|error| Error::io("measuring the free space", error.into()))?;
    // Some network file systems report no size.
    Ok(if volume.f_blocks == 0 { u64::MAX } else { volume.f_bavail.saturating_mul(volume.f_frsize) })
}

#[cfg(not(unix))]
fn free_bytes(_: &Path) -> Result<u64> {
    Ok(u64::MAX)
}
