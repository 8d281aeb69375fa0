//! The RocksDB options.

use d_engine_core::{BackendOptions, Result};
use rocksdb::statistics::StatsLevel;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, InfoLogger, LogLevel,
    LruCacheOptions, Options, ReadOptions,
};

use crate::tuning;

/// Bytes of writes in memory before they become a file.
pub(crate) const WRITE_BUFFER: usize = 32 << 20;
/// The number of the data's level 0 files that starts a compaction. Random writes make each one rewrite all of the next level.
pub(crate) const LEVEL0_FILES: i32 = 8;

/// Blocks of files that are kept in memory, for the log: it is read at its end, which the node holds in memory anyway.
const LOG_CACHE: usize = 16 << 20;
/// The same for data, unless [`RocksKvOptions`] say otherwise.
const DATA_CACHE: usize = 256 << 20;
/// The minimum size of a shard of the data's cache. A block that exceeds its shard is never cached, and a file without partitions
/// keeps its whole filter in one block of several MiB.
const CACHE_SHARD_BYTES_MIN: usize = 64 << 20;
/// RocksDB's own maximum when it chooses the number of shards.
const CACHE_SHARDS_MAX: usize = 64;

/// Files that are open at a time; the usual limit of a process is 1,024.
const OPEN_FILES_MAX: i32 = 256;

/// Sizes of a key-value store.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RocksKvOptions {
    /// Bytes of memory for blocks of files that are read again, with their indexes and filters. Fresh writes take up to 64 MiB more.
    pub cache_bytes: usize,
}

impl Default for RocksKvOptions {
    fn default() -> Self {
        Self { cache_bytes: DATA_CACHE }
    }
}

/// The options that the log and the data share.
fn common(may_make: bool) -> Options {
    let mut options = Options::default();
    options.create_if_missing(may_make);
    options.set_paranoid_checks(true);
    options.set_max_open_files(OPEN_FILES_MAX);
    // By default an open starts 15 threads, and aborts the process if a memory limit leaves no room for their stacks.
    options.set_max_file_opening_threads(1);
    options.set_max_background_jobs(2);
    options.set_write_buffer_size(WRITE_BUFFER);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_info_logger(logger());
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

/// For the log's database as a whole, and for its column family of small records.
pub(crate) fn log(may_make: bool) -> Options {
    let mut options = common(may_make);
    options.create_missing_column_families(may_make);
    // What a crash may leave at the end was cut before: see `log_file`.
    options.set_wal_recovery_mode(DBRecoveryMode::AbsoluteConsistency);
    options.set_track_and_verify_wals_in_manifest(true);
    options
}

/// For the entries of the log.
pub(crate) fn entries() -> Options {
    let mut options = common(true);
    let mut table = BlockBasedOptions::default();
    table.set_block_size(64 << 10);
    table.set_block_cache(&Cache::new_lru_cache(LOG_CACHE));
    options.set_block_based_table_factory(&table);
    // Each file moves down at once, for files of level 0 cannot be dropped whole. They do not overlap, so moving one
    // writes nothing but its new place.
    options.set_level_zero_file_num_compaction_trigger(1);
    options
}

/// For the state machine's data. All generations of a store share the cache and the statistics.
pub(crate) fn data(cache_bytes: usize, given: &BackendOptions) -> Result<Options> {
    let mut options = common(false);
    options.set_memtable_prefix_bloom_ratio(0.02);
    options.set_memtable_whole_key_filtering(true);
    options.set_level_zero_file_num_compaction_trigger(LEVEL0_FILES);
    // Spreads the writeback of a table file, so that the log's fsyncs do not wait for all of it.
    options.set_bytes_per_sync(1 << 20);
    // The last level holds most of the data, and the others are soon rewritten. The files of an installed snapshot count as the last
    // level. An operator's `compression` applies to every level, so it must not be overridden there.
    if given.get(tuning::COMPRESSION).is_none() {
        options.set_compression_type(DBCompressionType::None);
        options.set_bottommost_compression_type(DBCompressionType::Lz4);
    }
    let mut options = tuning::apply(options, given)?;
    let mut table = BlockBasedOptions::default();
    table.set_block_size(8 << 10);
    table.set_bloom_filter(10.0, false);
    // Partitions suit a database of any size. `partitioning` turns them off for a small one.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_block_cache(&data_cache(cache_bytes));
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    options.set_block_based_table_factory(&table);
    options.enable_statistics();
    options.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
    // Options that were parsed from a string do not keep the callback of an earlier logger alive.
    options.set_info_logger(logger());
    Ok(options)
}

fn data_cache(bytes: usize) -> Cache {
    let shards = (bytes / CACHE_SHARD_BYTES_MIN).clamp(1, CACHE_SHARDS_MAX);
    let mut options = LruCacheOptions::default();
    options.set_capacity(bytes);
    options.set_num_shard_bits(shards.ilog2() as i32);
    Cache::new_lru_cache_opts(&options)
}

/// Passes warnings on. RocksDB's own log file would grow without bound, and a failure to write it would go unnoticed.
fn logger() -> InfoLogger {
    InfoLogger::new_callback_logger(LogLevel::Warn, |level, message| {
        if matches!(level, LogLevel::Warn | LogLevel::Error | LogLevel::Fatal) {
            tracing::warn!("RocksDB: {}", message.trim_end());
        }
    })
}

/// Reads of a range of keys, which never look at what lies outside.
pub(crate) fn bounded(from: Option<Vec<u8>>, before: Option<Vec<u8>>) -> ReadOptions {
    let mut options = ReadOptions::default();
    if let Some(from) = from {
        options.set_iterate_lower_bound(from);
    }
    if let Some(before) = before {
        options.set_iterate_upper_bound(before);
    }
    options
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
    use rocksdb::{DB, SstFileWriter};

    use super::*;

    /// The filter of these keys is 750 kB.
    const KEYS: u64 = 600_000;
    const GETS: u64 = 100;

    /// The mean number of bytes that a get reads from a table file that was written with `written_with`.
    fn bytes_per_get(written_with: &Options, cache_bytes: usize) -> u64 {
        let dir = tempfile::tempdir().unwrap();
        let table = dir.path().join("table.sst");
        let mut writer = SstFileWriter::create(written_with);
        writer.open(&table).unwrap();
        (0..KEYS).for_each(|key| writer.put(key.to_be_bytes(), "value").unwrap());
        writer.finish().unwrap();

        let mut options = data(cache_bytes, &BackendOptions::default()).unwrap();
        options.create_if_missing(true);
        let db = DB::open(&options, dir.path().join("db")).unwrap();
        db.ingest_external_file(vec![table]).unwrap();

        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counters = PerfContext::default();
        counters.reset();
        for key in (0..GETS).map(|get| get * KEYS / GETS) {
            assert_eq!(db.get(key.to_be_bytes()).unwrap().unwrap(), b"value");
        }
        counters.metric(PerfMetric::BlockReadByte) / GETS
    }

    /// Whether a flushed file, a file of the last level and a file for ingestion are compressed.
    fn compressed_files(given: &BackendOptions) -> [bool; 3] {
        let dir = tempfile::tempdir().unwrap();
        let value = vec![7u8; 100_000];
        let mut options = data(1 << 20, given).unwrap();
        options.create_if_missing(true);
        let db = DB::open(&options, dir.path().join("db")).unwrap();
        // Overlapping files must be rewritten, whereas files with a single key may be moved.
        for _ in 0..2 {
            db.put("key", &value).unwrap();
            db.put("other", "").unwrap();
            db.flush().unwrap();
        }
        let flushed = db.live_files().unwrap()[0].size;
        db.compact_range(None::<&[u8]>, None::<&[u8]>);
        let compacted = db.live_files().unwrap()[0].size;

        let table = dir.path().join("table.sst");
        let mut writer = SstFileWriter::create(&options);
        writer.open(&table).unwrap();
        writer.put("key", &value).unwrap();
        writer.finish().unwrap();
        [flushed, compacted, table.metadata().unwrap().len() as usize].map(|bytes| bytes < value.len())
    }

    #[test]
    fn only_the_last_level_is_compressed_unless_the_operator_chooses_otherwise() {
        let with = |name: &str, value: &str| compressed_files(&BackendOptions::default().with(name, value));
        assert_eq!(compressed_files(&BackendOptions::default()), [false, true, true]);
        assert_eq!(with("compression", "lz4"), [true; 3]);
        assert_eq!(with("compression", "none"), [false; 3]);
        assert_eq!(with("bottommost_compression", "zstd"), [false, true, true]);
        assert_eq!(with("bottommost_compression", "none"), [false; 3]);
    }

    #[test]
    fn a_get_reads_little_of_a_filter_that_exceeds_the_cache() {
        let cache_bytes = 256 << 10;
        let bytes = bytes_per_get(&data(cache_bytes, &BackendOptions::default()).unwrap(), cache_bytes);
        assert!((1..32 << 10).contains(&bytes), "{bytes} bytes per get");
    }

    #[test]
    fn the_unpartitioned_filter_of_a_released_version_is_cached() {
        let mut table = BlockBasedOptions::default();
        table.set_block_size(8 << 10);
        table.set_bloom_filter(10.0, false);
        let mut released = common(false);
        released.set_block_based_table_factory(&table);
        // By default, RocksDB would divide this cache into shards of 512 KiB.
        let bytes = bytes_per_get(&released, 4 << 20);
        assert!((1..32 << 10).contains(&bytes), "{bytes} bytes per get");
    }
}
