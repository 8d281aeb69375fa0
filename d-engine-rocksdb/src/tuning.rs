//! The options that operators may set for the data. None of them affects durability or the checksums.

use d_engine_core::{BackendOption, BackendOptions, Error, Result};
use rocksdb::Options;

pub(crate) const WRITE_BUFFER_SIZE: &str = "write_buffer_size";
pub(crate) const COMPRESSION: &str = "compression";
const SIZES: [&str; 3] = [WRITE_BUFFER_SIZE, "target_file_size_base", "max_bytes_for_level_base"];

pub(crate) const COMPACTION_TRIGGER: &str = "level0_file_num_compaction_trigger";
pub(crate) const SLOWDOWN_TRIGGER: &str = "level0_slowdown_writes_trigger";
pub(crate) const STOP_TRIGGER: &str = "level0_stop_writes_trigger";

/// The names are RocksDB's own.
pub(crate) const OPTIONS: &[BackendOption] = &[
    BackendOption::new(WRITE_BUFFER_SIZE, "size of one memtable, such as 64MiB"),
    BackendOption::new("max_write_buffer_number", "number of memtables at which writes stall"),
    BackendOption::new("max_background_jobs", "number of concurrent flushes and compactions"),
    BackendOption::new("max_open_files", "number of table files that are kept open"),
    BackendOption::new("target_file_size_base", "size of a table file, such as 64MiB"),
    BackendOption::new("max_bytes_for_level_base", "size of level 1, such as 256MiB"),
    BackendOption::new(COMPACTION_TRIGGER, "number of level 0 files that starts a compaction"),
    BackendOption::new(SLOWDOWN_TRIGGER, "number of level 0 files at which writes are delayed"),
    BackendOption::new(STOP_TRIGGER, "number of level 0 files at which writes stall"),
    BackendOption::new(COMPRESSION, "none, lz4 or zstd"),
    BackendOption::new("bottommost_compression", "none, lz4 or zstd, for the last level"),
];

/// Overrides `options` with those that are set.
pub(crate) fn apply(mut options: Options, given: &BackendOptions) -> Result<Options> {
    for (name, value) in OPTIONS.iter().filter_map(|option| Some((option.name, given.get(option.name)?))) {
        let invalid =
            |expected: &str| Error::invalid(format!("storage.options.{name} must be {expected}, found \"{value}\""));
        // Only checked values reach RocksDB's parser, where a semicolon would begin another option.
        let value = match (name.ends_with("compression"), &*value.trim().to_ascii_lowercase()) {
            (true, "none") => "kNoCompression".to_owned(),
            (true, "lz4") => "kLZ4Compression".to_owned(),
            (true, "zstd") => "kZSTD".to_owned(),
            (true, _) => return Err(invalid("none, lz4 or zstd")),
            (false, text) => {
                let number = if SIZES.contains(&name) { given.size(name)? } else { text.parse().ok() };
                number.filter(|number| *number > 0).ok_or_else(|| invalid("a positive number"))?.to_string()
            }
        };
        options = options.get_options_from_string(format!("{name}={value}")).map_err(|_| invalid("smaller"))?;
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use d_engine_core::Backend;

    use super::*;

    #[test]
    fn every_option_reaches_rocksdb_and_none_can_set_another() {
        for BackendOption { name, .. } in OPTIONS {
            let dir = tempfile::tempdir().unwrap();
            let open =
                |value: &str| crate::RocksDb::open_data(dir.path(), &BackendOptions::default().with(*name, value));
            let (value, stored) = match *name {
                _ if name.ends_with("compression") => ("ZSTD", "kZSTD"),
                _ if SIZES.contains(name) => ("3MiB", "3145728"),
                _ => ("21", "21"),
            };
            let error = open(&format!("{value};paranoid_checks=false")).unwrap_err().to_string();
            assert!(error.contains(&format!("storage.options.{name} must be")), "{error}");
            let check = |value| crate::RocksDb::check_options(&BackendOptions::default().with(*name, value));
            check(value).unwrap();
            assert!(["0", "3MB", ""].into_iter().all(|wrong| check(wrong).is_err()), "{name}");
            let _store = open(value).unwrap();
            let files = std::fs::read_dir(crate::generation::path(dir.path(), 1)).unwrap();
            let text: String = files.filter_map(|file| std::fs::read_to_string(file.unwrap().path()).ok()).collect();
            assert!(text.contains(&format!(" {name}={stored}\n")), "{name}");
        }
    }
}
