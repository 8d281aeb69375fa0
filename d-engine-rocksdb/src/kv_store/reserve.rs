//! Keeps enough of the disk free to flush what the memtables hold. If a flush fails, RocksDB rejects all writes until there is space.

use d_engine_core::Result;
use d_engine_core::space::Need;
use rocksdb::properties::{CUR_SIZE_ACTIVE_MEM_TABLE, CUR_SIZE_ALL_MEM_TABLES, PropName};
use rocksdb::{DB, FlushOptions};

use super::RocksKvStore;
use crate::options::WRITE_BUFFER;

/// A table file may be this much larger than its memtable.
const FLUSH_MARGIN: u64 = 4 << 20;
/// With less free space than this in addition to two full memtables, a memtable is flushed at the default size. A node's margin is
/// smaller, and has room for that size only.
const AMPLE_BYTES: u64 = 1 << 30;

impl RocksKvStore {
    /// Prepares a write of `bytes`, or returns `NoSpace`.
    pub(super) fn admit(&self, db: &DB, doing: &str, bytes: u64) -> Result<()> {
        let ample = self.write_buffer_bytes.saturating_mul(2).saturating_add(AMPLE_BYTES + bytes);
        if self.directory.check_free(doing, ample).is_ok() {
            return Ok(());
        }
        let active = self.size_of(db, CUR_SIZE_ACTIVE_MEM_TABLE)?;
        if active + bytes + FLUSH_MARGIN >= self.write_buffer_bytes {
            return self.check_room(db, doing, bytes);
        }
        if active >= WRITE_BUFFER as u64 && self.check_room(db, doing, 0).is_ok() {
            self.failures.accepted(doing, db.flush_opt(&FlushOptions::default()))?;
        }
        // This batch starts no flush, and it may be the deletion that makes room for one.
        self.directory.check_free(doing, bytes + FLUSH_MARGIN)
    }

    /// Returns `NoSpace` unless the disk has room for the memtables and `bytes` more.
    pub(super) fn check_room(&self, db: &DB, doing: &str, bytes: u64) -> Result<()> {
        self.directory.check_free(doing, self.size_of(db, CUR_SIZE_ALL_MEM_TABLES)? + bytes + FLUSH_MARGIN)
    }

    /// Returns `NoSpace` unless a compaction may write `bytes`.
    pub(super) fn admit_reclaim(&self, db: &DB, doing: &str, bytes: u64) -> Result<()> {
        let kept_free = self.size_of(db, CUR_SIZE_ALL_MEM_TABLES)? + FLUSH_MARGIN;
        self.directory.check_need(doing, Need::Reclaim { bytes, kept_free })
    }

    fn size_of(&self, db: &DB, memtables: &PropName) -> Result<u64> {
        let size = self.failures.read("reading the size of the memtables", db.property_int_value(memtables))?;
        Ok(size.unwrap_or_default())
    }
}
