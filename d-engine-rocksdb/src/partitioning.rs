//! Chooses whether new table files partition their filter and index.
//!
//! With partitions, a cache miss reads 4 KiB of a filter or an index instead of all of it, but every lookup takes another step in every
//! file. A database therefore opens with partitions, and does without them for as long as all filters and indexes easily fit in the cache.

use d_engine_core::Result;
use rocksdb::DB;
use rocksdb::properties::{AGGREGATED_TABLE_PROPERTIES, BLOCK_CACHE_CAPACITY, LIVE_SST_FILES_SIZE};

use crate::error::Failures;
use crate::live_options;
use crate::options::WRITE_BUFFER;

/// The bytes that are written between two decisions. The first one precedes the first full file.
const INTERVAL_BYTES: u64 = WRITE_BUFFER as u64 / 2;
/// Whole filters and indexes may take this fraction of the cache.
const CACHE_DIVISOR: u64 = 8;
/// Larger databases always use partitions. Measuring them would open too many files, and their files may later meet a smaller cache.
const TABLE_BYTES_MAX: u64 = 4 << 30;

const WHOLE: &str = "{partition_filters=false;index_type=kBinarySearch}";
const PARTITIONED: &str = "{partition_filters=true;index_type=kTwoLevelIndexSearch}";

/// The choice for one open database.
#[derive(Default)]
pub(crate) struct Partitioning {
    is_off: bool,
    /// The bytes written since the last decision.
    written: u64,
}

impl Partitioning {
    /// Counts an upcoming write of `bytes`, and decides again if that is due.
    pub(crate) fn prepare_write(&mut self, db: &DB, failures: &Failures, bytes: u64) -> Result<()> {
        self.written += bytes;
        if self.written < INTERVAL_BYTES {
            return Ok(());
        }
        self.written = 0;
        let fits = metadata_fits(db).unwrap_or(false);
        if self.is_off != fits {
            live_options::change(
                db,
                failures,
                &[("block_based_table_factory", if fits { WHOLE } else { PARTITIONED })],
            )?;
            self.is_off = fits;
        }
        Ok(())
    }
}

/// Whether all filters and indexes easily fit in the cache, or `None` if the database is too large or cannot be measured.
fn metadata_fits(db: &DB) -> Option<bool> {
    if db.property_int_value(LIVE_SST_FILES_SIZE).ok()?? > TABLE_BYTES_MAX {
        return None;
    }
    let properties = db.property_value(AGGREGATED_TABLE_PROPERTIES).ok()??;
    let bytes = number(&properties, "filter block size")? + number(&properties, "index block size")?;
    Some(bytes <= db.property_int_value(BLOCK_CACHE_CAPACITY).ok()?? / CACHE_DIVISOR)
}

/// Finds a number in a list of the form `name=1; other name (details)=2`.
fn number(properties: &str, name: &str) -> Option<u64> {
    let (_, value) = properties.split("; ").find(|property| property.starts_with(name))?.rsplit_once('=')?;
    value.parse().ok()
}

#[cfg(test)]
mod tests {
    use d_engine_core::BackendOptions;
    use d_engine_core::directory::OpenDirectory;

    use super::*;

    #[test]
    fn files_are_partitioned_only_while_the_filters_are_large_for_the_cache() {
        let dir = tempfile::tempdir().unwrap();
        let cache_bytes = 256 << 10;
        let mut options = crate::options::data(cache_bytes as usize, &BackendOptions::default()).unwrap();
        options.create_if_missing(true);
        let db = DB::open(&options, dir.path()).unwrap();
        let failures = Failures::of(&OpenDirectory::at(dir.path()));
        let mut partitioning = Partitioning::default();
        let partitions =
            || number(&db.property_value(AGGREGATED_TABLE_PROPERTIES).unwrap().unwrap(), "# index partitions");
        // Each file has a filter of 25 kB.
        let mut is_next_file_partitioned = || {
            let before = partitions();
            partitioning.prepare_write(&db, &failures, INTERVAL_BYTES).unwrap();
            (0..20_000u64).for_each(|key| db.put(key.to_be_bytes(), "value").unwrap());
            db.flush().unwrap();
            partitions() > before
        };
        assert_eq!([(); 4].map(|()| is_next_file_partitioned()), [false, false, true, true]);

        db.compact_range(None::<&[u8]>, None::<&[u8]>);
        assert!(!is_next_file_partitioned());
        assert_eq!(db.property_int_value(BLOCK_CACHE_CAPACITY).unwrap(), Some(cache_bytes));
        assert_eq!(db.get(7u64.to_be_bytes()).unwrap().unwrap(), b"value");
    }
}
