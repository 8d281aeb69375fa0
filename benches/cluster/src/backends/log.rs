//! The eight basic methods of each `LogStore`, compared with their targets.
//!
//! RocksDB and sled are measured with the logs that they implement themselves. By default, their nodes use the file log instead.

use std::hint::black_box;
use std::path::Path;
use std::time::Instant;

use d_engine::storage::{Backend, BackendOptions, Entry, EntryKind, LogId, LogStore, StorageEngine};
use d_engine_harness::load::Spread;
use three_nodes::Result;

use super::VALUE_BYTES;
use super::results::Column;
use super::results::Target::{Above, Below};
use super::system::Kind;
use crate::repeat::pick;
use crate::writes::value;

const ENTRIES: u64 = 100_000;
/// Entries per append.
const BATCH: u64 = 100;
/// Entries that one call reads, purges or truncates.
const SPAN: u64 = 10_000;

pub(super) async fn measure(kind: Kind, dir: &Path, column: &mut Column<'_>) -> Result<()> {
    let (dir, options) = (&dir.join("log"), &BackendOptions::default());
    match kind {
        Kind::File => methods(&*d_engine::file::Files::open_log(dir, options)?.log_store(), column).await,
        Kind::Mem => methods(&*d_engine::mem::Memory::open_log(dir, options)?.log_store(), column).await,
        #[cfg(feature = "rocksdb")]
        Kind::Rocksdb => methods(&*d_engine::rocksdb::RocksStorageEngine::open(dir)?.log_store(), column).await,
        #[cfg(feature = "redb")]
        Kind::Redb => methods(&*d_engine_redb::Redb::open_log(dir, options)?.log_store(), column).await,
        #[cfg(feature = "sled")]
        Kind::Sled => methods(&*d_engine::sled::SledStorageEngine::open(dir)?.log_store(), column).await,
        _ => Err(kind.missing_feature().into()),
    }
}

async fn methods(log: &dyn LogStore, column: &mut Column<'_>) -> Result<()> {
    let batches = Vec::from_iter((1..=ENTRIES).step_by(BATCH as usize).map(batch));
    let started = Instant::now();
    for entries in batches {
        log.persist_entries(entries).await?;
    }
    log.flush().await?;
    let per_second = ENTRIES as f64 / started.elapsed().as_secs_f64();
    column.check("own log: persist_entries, entries/s", per_second, Above(100_000.0));

    let entry =
        async |number: u64| require(log.entry(1 + pick(number, ENTRIES)).await?.is_some(), "an entry is missing");
    column.check("own log: entry, µs", median_ms(1000, entry).await? * 1e3, Below(1000.0));

    let range = async |number: u64| {
        let entries = log.get_entries(number * SPAN + 1..=(number + 1) * SPAN).await?;
        require(entries.len() as u64 == SPAN, "a range is incomplete")
    };
    column.check("own log: get_entries of 10,000, ms", median_ms(ENTRIES / SPAN, range).await?, Below(1.0));

    // A single call is quicker than reading the clock.
    let thousand = async |_| require((0..1000).all(|_| black_box(log).last_index() == ENTRIES), "wrong last index");
    column.check("own log: last_index, µs", median_ms(9, thousand).await?, Below(100.0));

    let purge = async |number: u64| Ok(log.purge(LogId::new(1, (number + 1) * SPAN)).await?);
    column.check("own log: purge of 10,000, ms", median_ms(3, purge).await?, Below(100.0));

    let truncate = async |number: u64| {
        log.truncate(ENTRIES - (number + 1) * SPAN + 1).await?;
        Ok(log.flush().await?)
    };
    column.check("own log: truncate of 10,000 and flush, ms", median_ms(3, truncate).await?, Below(100.0));
    require((log.purged().index, log.last_index()) == (3 * SPAN, ENTRIES - 3 * SPAN), "the wrong entries remain")?;

    let mut flushes = Vec::new();
    for _ in 0..21 {
        log.persist_entries(batch(log.last_index() + 1)).await?;
        flushes.push(median_ms(1, async |_| Ok(log.flush().await?)).await?);
    }
    column.add("own log: flush of 100, ms", Spread::of(flushes).unwrap_or_default().median);

    column.check("own log: reset, ms", median_ms(1, async |_| Ok(log.reset().await?)).await?, Below(1000.0));
    require(log.last_index() == 0, "entries remain after a reset")
}

fn batch(first: u64) -> Vec<Entry> {
    (first..first + BATCH).map(|index| Entry::new(index, 1, EntryKind::Command, value(index, VALUE_BYTES))).collect()
}

async fn median_ms(calls: u64, call: impl AsyncFn(u64) -> Result<()>) -> Result<f64> {
    let mut times = Vec::new();
    for number in 0..calls {
        let started = Instant::now();
        call(number).await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    Ok(Spread::of(times).unwrap_or_default().median)
}

fn require(condition: bool, otherwise: &str) -> Result<()> {
    if condition { Ok(()) } else { Err(otherwise.into()) }
}
