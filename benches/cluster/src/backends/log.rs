//! The eight basic methods of each `LogStore`, compared with their targets.
//!
//! RocksDB and sled are measured with the logs that they implement themselves. By default, their nodes use the file log instead.

use std::fs::File;
use std::hint::black_box;
use std::io;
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
    let options = &BackendOptions::default();
    match kind {
        Kind::File => on_disk(|dir| Ok(d_engine::file::Files::open_log(dir, options)?), dir, column).await,
        Kind::Mem => {
            methods(&*d_engine::mem::Memory::open_log(dir, options)?.log_store(), column).await?;
            recent_reads(&*d_engine::mem::Memory::open_log(dir, options)?.log_store(), column).await
        }
        #[cfg(feature = "rocksdb")]
        Kind::Rocksdb => on_disk(|dir| Ok(d_engine::rocksdb::RocksStorageEngine::open(dir)?), dir, column).await,
        #[cfg(feature = "redb")]
        Kind::Redb => on_disk(|dir| Ok(d_engine_redb::Redb::open_log(dir, options)?), dir, column).await,
        #[cfg(feature = "sled")]
        Kind::Sled => on_disk(|dir| Ok(d_engine::sled::SledStorageEngine::open(dir)?), dir, column).await,
        _ => Err(kind.missing_feature().into()),
    }
}

async fn on_disk<E: StorageEngine>(
    open: impl Fn(&Path) -> Result<E>,
    dir: &Path,
    column: &mut Column<'_>,
) -> Result<()> {
    methods(&*open(&dir.join("methods"))?.log_store(), column).await?;
    let dir = &dir.join("reads");
    recent_reads(&*open(dir)?.log_store(), column).await?;
    // Reopening the log empties its own caches.
    disk_reads(&*open(dir)?.log_store(), dir, column).await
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

    let entry = async |number| read_entry(log, 1 + pick(number, ENTRIES)).await;
    column.check("own log: entry, cached, µs", median_ms(1000, entry).await? * 1e3, Below(1000.0));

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
    column.add("own log: flush of 100, ms", median(flushes));

    column.check("own log: reset, ms", median_ms(1, async |_| Ok(log.reset().await?)).await?, Below(1000.0));
    require(log.last_index() == 0, "entries remain after a reset")
}

/// Fills the log, and reads each span once, directly after writing it.
async fn recent_reads(log: &dyn LogStore, column: &mut Column<'_>) -> Result<()> {
    let mut times = Vec::new();
    for first in (1..=ENTRIES).step_by(SPAN as usize) {
        for index in (first..first + SPAN).step_by(BATCH as usize) {
            log.persist_entries(batch(index)).await?;
        }
        log.flush().await?;
        times.push(time_ms(read_span(log, first)).await?);
    }
    column.check("own log: get_entries of 10,000, recent, ms", median(times), Below(1.0));
    Ok(())
}

/// Reads only the four oldest spans, because the file log caches its last 16 MiB when it opens. No entry is read twice.
async fn disk_reads(log: &dyn LogStore, dir: &Path, column: &mut Column<'_>) -> Result<()> {
    let mut times = Vec::new();
    for index in (1..SPAN).step_by(900) {
        evict(dir)?;
        times.push(time_ms(read_entry(log, index)).await?);
    }
    column.check("own log: entry, from disk, µs", median(times) * 1e3, Below(1000.0));

    let mut times = Vec::new();
    for span in 1..4 {
        evict(dir)?;
        times.push(time_ms(read_span(log, span * SPAN + 1)).await?);
    }
    column.check("own log: get_entries of 10,000, from disk, ms", median(times), Below(1.0));
    Ok(())
}

/// Removes the files below `path` from the page cache.
fn evict(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return std::fs::read_dir(path)?.try_for_each(|entry| evict(&entry?.path()));
    }
    let file = match File::open(path) {
        // The log deletes obsolete files in the background.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    // Dirty pages would stay.
    file.sync_data()?;
    #[cfg(target_os = "linux")]
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    Ok(())
}

async fn read_entry(log: &dyn LogStore, index: u64) -> Result<()> {
    require(log.entry(index).await?.is_some(), "an entry is missing")
}

async fn read_span(log: &dyn LogStore, first: u64) -> Result<()> {
    let last = first + SPAN - 1;
    require(log.get_entries(first..=last).await?.len() as u64 == SPAN, "a range is incomplete")
}

fn batch(first: u64) -> Vec<Entry> {
    (first..first + BATCH).map(|index| Entry::new(index, 1, EntryKind::Command, value(index, VALUE_BYTES))).collect()
}

async fn median_ms(calls: u64, call: impl AsyncFn(u64) -> Result<()>) -> Result<f64> {
    let mut times = Vec::new();
    for number in 0..calls {
        times.push(time_ms(call(number)).await?);
    }
    Ok(median(times))
}

async fn time_ms(call: impl Future<Output = Result<()>>) -> Result<f64> {
    let started = Instant::now();
    call.await?;
    Ok(started.elapsed().as_secs_f64() * 1e3)
}

fn median(times: Vec<f64>) -> f64 {
    Spread::of(times).unwrap_or_default().median
}

fn require(condition: bool, otherwise: &str) -> Result<()> {
    if condition { Ok(()) } else { Err(otherwise.into()) }
}
