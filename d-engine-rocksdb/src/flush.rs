//! Requests flushes without disturbing RocksDB's recovery from a full disk.
//!
//! RocksDB queues one flush at a time, and discards it if the database has stopped. A request made in that state can displace the
//! flush of the recovery, which then waits forever (`EnqueuePendingFlush` in `db_impl_compaction_flush.cc`).

use d_engine_core::Result;
use rocksdb::{DB, WriteBatch};

use crate::error::Failures;

/// Writes the memtables to files, and waits until those are durable.
pub(crate) fn flush_memtables(db: &DB, failures: &Failures, doing: &str) -> Result<()> {
    check_running(db, failures, doing)?;
    failures.accepted(doing, db.flush())
}

/// Returns the error that has stopped the database, if any. This must precede every call that flushes.
pub(crate) fn check_running(db: &DB, failures: &Failures, doing: &str) -> Result<()> {
    failures.accepted(doing, db.write_without_wal(WriteBatch::default()))
}
