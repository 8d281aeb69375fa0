//! The law of reads during writes.

use std::sync::Arc;

use d_engine_core::{LogStore, StorageEngine};

use super::{StorageEngineBuilder, fresh};
use crate::create_test_entry;
use crate::entries::entries;
use crate::model::races::{blocking, detach, wait};
use crate::race::Race;
use crate::suite::law::{LawResult, Violation, Why, held};
use crate::suite::show::Show;

/// Entries of a batch: enough that a store which shows them one by one is caught at it.
const BATCH: u64 = 128;
const BATCHES: u64 = 200;
const LOOKS: u32 = 30;
/// Large enough that a store may split a read into pages, or a write into parts.
const TAIL: u64 = 2_500;
const TAILS: u64 = 12;

/// Reads that run concurrently with writes never see a partial batch.
pub async fn reads_never_see_half_a_batch<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("the leader reads the log while the disk thread writes to it, \
        so a batch must not be visible until it is complete");
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    let race = Arc::new(Race::new(BATCHES));
    let readers = [(); 2].map(|()| {
        let (log, race, handle) = (log.clone(), race.clone(), tokio::runtime::Handle::current());
        tokio::task::spawn_blocking(move || handle.block_on(read_until(&*log, why, &race)))
    });
    let written = write_batches(&*log, why, &race).await;
    let mut seen = Vec::new();
    for reader in readers {
        seen.push(reader.await);
    }
    written?;
    for read in seen {
        read.map_err(|panic| why.violation("reads during concurrent writes do not panic", panic.to_string()))??;
    }
    blocking(move || replace_tails(log, why)).await?;
    held()
}

/// Replaces a long tail with one of a newer term, repeatedly, while another thread reads it.
fn replace_tails(log: Arc<dyn LogStore>, why: Why) -> Result<(), Violation> {
    let first = log.last_index() + 1;
    let race = Arc::new(Race::new(TAILS));
    let reader = detach({
        let log = Arc::clone(&log);
        let race = Arc::clone(&race);
        move || read_tails(&*log, why, &race, first)
    });
    let part = race.join();
    let written = std::iter::from_fn(|| race.next_write())
        .try_for_each(|round| wait(log.replace_from(first, entries(first, first + TAIL - 1, round + 2))));
    drop(part);
    let read = reader.recv().expect("the thread always sends its result");
    why.ok("calling replace_from() during concurrent reads", written).and(read)
}

fn read_tails(log: &dyn LogStore, why: Why, race: &Race, first: u64) -> Result<(), Violation> {
    let _part = race.join();
    while race.next_read() {
        let found = why.ok("calling get_entries() during replace_from()", wait(log.get_entries(first..=u64::MAX)))?;
        // The default `replace_from` truncates first.
        let Some((start, end)) = found.first().zip(found.last()) else { continue };
        why.holds(
            &format!("during replace_from(), get_entries() returns all {TAIL} entries of one term, or none"),
            found.len() as u64 == TAIL && found.iter().all(|entry| entry.term == start.term),
            format!("{} entries from {} to {}", found.len(), start.id(), end.id()),
        )?;
    }
    Ok(())
}

async fn write_batches<L: LogStore>(log: &L, why: Why, race: &Race) -> Result<(), Violation> {
    let _part = race.join();
    while let Some(batch) = race.next_write() {
        let entries = entries(batch * BATCH + 1, (batch + 1) * BATCH, 1);
        why.ok("calling persist_entries() during concurrent reads", log.persist_entries(entries).await)?;
        if batch % 16 == 0 {
            why.ok("calling flush() during concurrent reads", log.flush().await)?;
        }
        tokio::task::yield_now().await;
    }
    Ok(())
}

async fn read_until<L: LogStore>(log: &L, why: Why, race: &Race) -> Result<(), Violation> {
    let _part = race.join();
    let mut last = 0;
    while race.next_read() {
        // Many quick looks at the end, where a batch shows that appears in parts, and one at what is there.
        for _ in 0..LOOKS {
            last = expect_whole("last_index()", log.last_index(), last, why)?;
            if last > 0 {
                let found = why.ok("calling entry() during concurrent writes", log.entry(last).await)?;
                why.holds("the entry at last_index() is readable", found.is_some(), format!("no entry {last}"))?;
            }
            let next =
                why.ok("calling get_entries() during concurrent writes", log.get_entries(last + 1..=u64::MAX).await)?;
            last = expect_whole("the last index returned by get_entries()", last + next.len() as u64, last, why)?;
        }
        let from = last.saturating_sub(BATCH) + 1;
        let found = why.ok("calling get_entries() during concurrent writes", log.get_entries(from..=u64::MAX).await)?;
        let wrong = found.iter().zip(from..).find(|(entry, index)| **entry != create_test_entry(*index, 1));
        let expected = "get_entries() returns the entries as they were written";
        let shown = wrong.map_or_else(String::new, |(entry, index)| format!("{} at index {index}", entry.show()));
        why.holds(expected, wrong.is_none(), shown)?;
    }
    Ok(())
}

/// The end of the log is behind a whole batch, and not before where it was.
fn expect_whole(what: &str, last: u64, before: u64, why: Why) -> Result<u64, Violation> {
    let whole = last.is_multiple_of(BATCH) && last >= before;
    why.holds(
        &format!("{what} advances only by whole batches of {BATCH} entries"),
        whole,
        format!("the index changed from {before} to {last}"),
    )?;
    Ok(last)
}
