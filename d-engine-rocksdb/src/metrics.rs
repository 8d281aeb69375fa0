//! The metrics of the data's database.

use d_engine_core::StoreMetric;
use rocksdb::statistics::Ticker;
use rocksdb::{DB, Options};

const COUNTERS: [(Ticker, &str, &str); 4] = [
    (
        Ticker::StallMicros,
        "d_engine_rocksdb_write_stall_microseconds_total",
        "time that writes have waited for flushes and compactions",
    ),
    (Ticker::BlockCacheHit, "d_engine_rocksdb_cache_hits_total", "reads of blocks that were cached"),
    (Ticker::BlockCacheMiss, "d_engine_rocksdb_cache_misses_total", "reads of blocks that were not cached"),
    (Ticker::CompactWriteBytes, "d_engine_rocksdb_compacted_bytes_total", "bytes that compactions have written"),
];

const GAUGES: [(&str, &str, &str); 5] = [
    ("rocksdb.is-write-stopped", "d_engine_rocksdb_writes_stopped", "1 while writes are stalled, otherwise 0"),
    (
        "rocksdb.estimate-pending-compaction-bytes",
        "d_engine_rocksdb_pending_compaction_bytes",
        "estimated backlog of compactions",
    ),
    ("rocksdb.block-cache-usage", "d_engine_rocksdb_cache_bytes", "memory used by the block cache"),
    ("rocksdb.size-all-mem-tables", "d_engine_rocksdb_memtable_bytes", "memory used by the memtables"),
    ("rocksdb.live-sst-files-size", "d_engine_rocksdb_table_bytes", "size of the current table files"),
];

/// `options` holds the counters, so they outlast a generation.
pub(crate) fn collect(db: &DB, options: &Options) -> Vec<StoreMetric> {
    let counters = COUNTERS.map(|(ticker, name, help)| StoreMetric::new(name, help, options.get_ticker_count(ticker)));
    let gauges =
        GAUGES.map(|(property, name, help)| Some(StoreMetric::new(name, help, db.property_int_value(property).ok()??)));
    counters.into_iter().chain(gauges.into_iter().flatten()).collect()
}
