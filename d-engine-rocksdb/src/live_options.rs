//! Changes the options of an open database.

use d_engine_core::Result;
use rocksdb::{DB, ErrorKind, WriteBatch, WriteOptions};

use crate::error::Failures;

/// Applies `options`, unless a probe finds that an error has stopped the database.
///
/// After a failed write to the manifest, a change would let RocksDB delete files that the manifest may name (`ClearFilesToQuarantine`
/// in `version_set.cc`). RocksDB cannot check and change in one step, so the probe misses a failure that follows it, or that a stalled
/// writer hides.
pub(crate) fn change(db: &DB, failures: &Failures, options: &[(&str, &str)]) -> Result<()> {
    // The probe must not wait for a compaction, because the change may be what ends that wait.
    let mut probe = WriteOptions::default();
    probe.disable_wal(true);
    probe.set_no_slowdown(true);
    match db.write_opt(WriteBatch::default(), &probe) {
        Err(stall) if stall.kind() == ErrorKind::Incomplete => {}
        result => failures.accepted("changing RocksDB's options", result)?,
    }
    // The options take effect even if RocksDB cannot write its `OPTIONS` file, which this crate never reads.
    if let Err(error) = db.set_options(options) {
        tracing::warn!(%error, ?options, "failed to save RocksDB's options");
    }
    Ok(())
}
