//! Laws of an open log: reads return what was written.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use d_engine_core::{Entry, EntryKind, Error, LogId, LogStore, LogSummary, StorageEngine};

use super::{StorageEngineBuilder, expect_compacted, expect_entries, expect_log, fresh};
use crate::create_test_entry;
use crate::entries::{entries, membership, of_every_kind};
use crate::suite::law::{LawResult, Violation, Why, held, not_checked};

/// A new store has no entries and no boundary.
pub async fn a_new_store_is_empty<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("a node with a non-empty log is not treated as new, so leftover entries would give it an \
        unrelated history");
    let engine = fresh(builder, why).await?;
    expect_log(&*engine.log_store(), why, "in a new store", LogId::default(), &[]).await?;
    let both = engine.is_volatile() && engine.survives_power_loss();
    why.holds(
        "a volatile engine does not claim to survive power loss",
        !both,
        "is_volatile() and survives_power_loss() both return true",
    )?;
    held()
}

/// A batch must continue the log exactly. A gap or an overlap returns an error and changes nothing.
pub async fn persist_is_contiguous<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("silently storing a gap or an overlap makes this replica's log diverge from the leader's");
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    let refused = |error: &Error| matches!(error, Error::NotContiguous { .. });
    let none = LogId::default();

    let early = log.persist_entries(entries(2, 3, 1)).await;
    why.refused("persisting a batch that starts at index 2 to an empty log", early, "NotContiguous", refused)?;
    expect_log(&*log, why, "after a rejected batch", none, &[]).await?;

    let good = entries(1, 3, 1);
    why.ok("persisting entries 1..=3", log.persist_entries(good.clone()).await)?;
    expect_log(&*log, why, "after persisting entries 1..=3", none, &good).await?;
    for (what, batch) in [
        ("a batch that leaves a gap (5..=6)", entries(5, 6, 1)),
        ("an overlapping batch (3..=5)", entries(3, 5, 1)),
        ("a batch that contains a gap (4 and 6)", vec![create_test_entry(4, 1), create_test_entry(6, 1)]),
        ("a batch with a duplicate index (4 and 4)", vec![create_test_entry(4, 1), create_test_entry(4, 1)]),
    ] {
        why.refused(what, log.persist_entries(batch).await, "NotContiguous", refused)?;
        expect_log(&*log, why, &format!("after {what} was rejected"), none, &good).await?;
    }
    why.ok("persisting an empty batch", log.persist_entries(Vec::new()).await)?;
    why.ok("persisting the next entry (index 4)", log.persist_entries(entries(4, 4, 2)).await)?;
    let all = [good, entries(4, 4, 2)].concat();
    expect_log(&*log, why, "after persisting entry 4", none, &all).await?;

    let boundary = LogId::new(2, 4);
    why.ok("purge(2.4)", log.purge(boundary).await)?;
    let restart = log.persist_entries(entries(1, 1, 3)).await;
    why.refused("after a purge up to index 4, persisting entry 1", restart, "NotContiguous", refused)?;
    why.ok("after a purge up to index 4, persisting entry 5", log.persist_entries(entries(5, 5, 3)).await)?;
    expect_log(&*log, why, "after the purge", boundary, &entries(5, 5, 3)).await?;
    held()
}

/// Entries of every kind and size are read back byte for byte.
pub async fn entries_come_back_as_they_were<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("if the store alters an entry, this replica applies a different command than the other replicas");
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    let mut written = of_every_kind(1, 1);
    let next = written.len() as u64 + 1;
    written.push(Entry::new(next, u64::MAX, EntryKind::Noop, []));
    written.push(Entry::new(next + 1, u64::MAX, EntryKind::Command, [0; 100]));
    why.ok("persisting entries of various kinds and sizes", log.persist_entries(written.clone()).await)?;
    expect_log(&*log, why, "after persisting entries of various kinds and sizes", LogId::default(), &written).await?;
    held()
}

/// `entry` returns `None` for any index past the end, `Compacted` up to the purge boundary, and the entry otherwise.
pub async fn entry_answers_for_every_index<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why =
        Why("the leader reads entries near both ends of the log and must distinguish purged entries from entries \
        that have not been written yet");
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    why.ok("persisting entries 1..=5", log.persist_entries(entries(1, 5, 1)).await)?;
    why.ok("purge(1.2)", log.purge(LogId::new(1, 2)).await)?;
    for index in 1..=2 {
        expect_compacted(&*log, why, index..=5, 3).await?;
    }
    expect_log(&*log, why, "after the purge", LogId::new(1, 2), &entries(3, 5, 1)).await?;
    for index in [6, 7, 1000, u64::MAX] {
        let doing = format!("in a log that ends at index 5, entry({index})");
        why.equal(&doing, why.ok(&doing, log.entry(index).await)?, None)?;
    }
    held()
}

/// `get_entries` returns exactly the entries in its range, or fewer if the range extends past the end of the log.
pub async fn get_entries_is_a_slice<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("the leader replicates the entries that get_entries() returns, so they must match the requested \
        range exactly");
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    let written = entries(1, 20, 1);
    for batch in written.chunks(7) {
        why.ok("persisting seven entries", log.persist_entries(batch.to_vec()).await)?;
    }
    for from in 1..=22u64 {
        for to in [from, from + 1, from + 6, 21.max(from), u64::MAX] {
            let doing = format!("in a log with entries 1..=20, get_entries({from}..={to})");
            let expected: Vec<_> = written.iter().filter(|e| (from..=to).contains(&e.index)).cloned().collect();
            why.equal(&doing, why.ok(&doing, log.get_entries(from..=to).await)?, expected)?;
        }
    }
    held()
}

/// `read_limited` returns a prefix of the range within the byte limit, and always at least one entry if the range has any.
pub async fn read_limited_ends_at_the_byte_limit<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("replication batches are limited in size, but replication must still make progress when a single \
        entry exceeds the limit");
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    let written = entries(1, 30, 1);
    why.ok("persisting entries 1..=30", log.persist_entries(written.clone()).await)?;
    let range = &written[4..25];
    let one = range[0].encoded_len();
    for limit in [0, 1, one, one * 2, one * 10 + 3, usize::MAX] {
        let doing = format!("read_limited(5..=25, {limit})");
        let found = why.ok(&doing, log.read_limited(5..=25, limit).await)?;
        let mut bytes = 0;
        let fit = range.iter().take_while(|entry| {
            bytes += entry.encoded_len();
            bytes <= limit
        });
        let count = fit.count().max(1);
        why.equal(&doing, &found[..], &range[..count])?;
    }
    let beyond = why.ok("read_limited(31..=40, 100)", log.read_limited(31..=40, 100).await)?;
    why.equal("in a log with entries 1..=30, read_limited(31..=40, 100)", beyond, Vec::new())?;
    held()
}

/// `summary` matches the result of reading the whole log.
pub async fn summary_describes_the_log<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("at startup, a node relies on the log summary to recover terms and membership");
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    let empty = why.ok("in an empty log, summary()", log.summary().await)?;
    why.equal("in an empty log, summary()", empty, LogSummary::new(LogId::default()))?;

    let mut written = entries(1, 4, 1);
    written.push(Entry::new(5, 3, EntryKind::Membership, membership(7).encode()));
    written.extend(entries(6, 8, 3));
    written.push(Entry::new(9, 4, EntryKind::Membership, membership(8).encode()));
    why.ok("persisting entries 1..=9", log.persist_entries(written.clone()).await)?;
    expect_summary(&*log, why, LogId::default(), &written).await?;
    for purged in [LogId::new(1, 2), LogId::new(3, 6), LogId::new(4, 9)] {
        why.ok(&format!("purge({purged})"), log.purge(purged).await)?;
        expect_summary(&*log, why, purged, &written[purged.index as usize..]).await?;
    }
    let more = entries(10, 11, 4);
    why.ok("persisting entries 10..=11", log.persist_entries(more.clone()).await)?;
    why.ok("truncate(11)", log.truncate(11).await)?;
    expect_summary(&*log, why, LogId::new(4, 9), &more[..1]).await?;
    held()
}

async fn expect_summary<L: LogStore>(log: &L, why: Why, purged: LogId, entries: &[Entry]) -> Result<(), Violation> {
    let mut expected = LogSummary::new(purged);
    for entry in entries {
        why.ok("building the expected summary", expected.push(entry))?;
    }
    let doing = format!("after purge({purged}), summary()");
    why.equal(&doing, why.ok(&doing, log.summary().await)?, expected)
}

/// `truncate` removes the entry at the index and all later ones, and does nothing past the end of the log.
pub async fn truncate_removes_the_suffix<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("a follower must remove the entries that conflict with the leader's log and keep all other entries");
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    let none = LogId::default();
    why.ok("persisting entries 1..=10", log.persist_entries(entries(1, 10, 1)).await)?;
    for from in [11, 12, u64::MAX] {
        why.ok(&format!("truncating past the end of the log with truncate({from})"), log.truncate(from).await)?;
    }
    expect_log(&*log, why, "after truncating past the end of the log", none, &entries(1, 10, 1)).await?;
    why.ok("truncate(7)", log.truncate(7).await)?;
    expect_log(&*log, why, "after truncate(7)", none, &entries(1, 6, 1)).await?;
    why.ok("persisting entries 7..=8 in term 2", log.persist_entries(entries(7, 8, 2)).await)?;
    let joined = [entries(1, 6, 1), entries(7, 8, 2)].concat();
    expect_log(&*log, why, "after overwriting the truncated entries", none, &joined).await?;
    why.ok("truncate(1)", log.truncate(1).await)?;
    expect_log(&*log, why, "after truncate(1)", none, &[]).await?;
    why.ok("persisting entry 1 again", log.persist_entries(entries(1, 1, 3)).await)?;
    expect_log(&*log, why, "after truncating the whole log and writing again", none, &entries(1, 1, 3)).await?;
    held()
}

/// `replace_from` replaces the whole suffix of the log, and refuses entries that would not be contiguous with it.
pub async fn replace_from_replaces_the_suffix<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("a follower replaces conflicting entries with the leader's entries, and the log must never \
        contain a mix of both");
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    let none = LogId::default();
    why.ok("persisting entries 1..=6", log.persist_entries(entries(1, 6, 1)).await)?;
    why.ok("replace_from(4, 4..=8)", log.replace_from(4, entries(4, 8, 2)).await)?;
    let joined = [entries(1, 3, 1), entries(4, 8, 2)].concat();
    expect_log(&*log, why, "after replace_from() lengthens the log", none, &joined).await?;
    why.ok("replace_from(2, 2..=2)", log.replace_from(2, entries(2, 2, 3)).await)?;
    let joined = [entries(1, 1, 1), entries(2, 2, 3)].concat();
    expect_log(&*log, why, "after replace_from() shortens the log", none, &joined).await?;
    why.ok("appending entries with replace_from(3, 3..=4)", log.replace_from(3, entries(3, 4, 3)).await)?;
    let joined = [entries(1, 1, 1), entries(2, 4, 3)].concat();
    expect_log(&*log, why, "after appending entries with replace_from()", none, &joined).await?;

    let beyond = log.replace_from(6, entries(6, 7, 4)).await;
    let hole = |error: &Error| matches!(error, Error::NotContiguous { .. });
    why.refused("in a log with entries 1..=4, replace_from(6, …)", beyond, "NotContiguous", hole)?;
    expect_log(&*log, why, "after a rejected replace_from()", none, &joined).await?;
    why.ok("purge(3.2)", log.purge(LogId::new(3, 2)).await)?;
    let purged = log.replace_from(2, entries(2, 3, 5)).await;
    let compacted = |error: &Error| matches!(error, Error::Compacted { .. });
    why.refused("after a purge up to index 2, replace_from(2, …)", purged, "Compacted", compacted)?;
    expect_log(&*log, why, "after a rejected replace_from()", LogId::new(3, 2), &entries(3, 4, 3)).await?;
    held()
}

/// Replaced entries are evicted from every cache, even if the replacement is larger than the caches.
pub async fn replaced_entries_leave_every_cache<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    const MEBIBYTES: u64 = 20;
    let why = Why("a follower that reads a replaced entry from a cache applies a command that was never committed");
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    let none = LogId::default();
    let old = entries(1, 60, 1);
    why.ok("persisting entries 1..=60", log.persist_entries(old.clone()).await)?;
    expect_log(&*log, why, "before any entry is replaced", none, &old).await?;

    // More bytes than caches have room for, and more entries.
    let mut new: Vec<Entry> =
        (0..MEBIBYTES).map(|n| Entry::new(31 + n, 2, EntryKind::Command, vec![n as u8; 1 << 20])).collect();
    new.extend(entries(31 + MEBIBYTES, 2100, 2));
    why.ok(
        "calling replace_from(31, …) with over 2,000 entries and 20 MiB of data",
        log.replace_from(31, new.clone()).await,
    )?;
    for from in [25, 45, 58] {
        let doing = format!("after replace_from(31, …), get_entries({from}..={})", from + 10);
        let found = why.ok(&doing, log.get_entries(from..=from + 10).await)?;
        let expected: Vec<Entry> = old[..30].iter().chain(&new).skip(from as usize - 1).take(11).cloned().collect();
        expect_entries(why, &doing, &found, &expected)?;
    }
    for index in [31, 60, 2100] {
        let doing = format!("after replace_from(31, …), entry({index})");
        let found = why.ok(&doing, log.entry(index).await)?;
        expect_entries(why, &doing, found.as_slice(), &new[index as usize - 31..][..1])?;
    }
    // The same by the two calls that are one here, and with what is shorter than before.
    why.ok("truncate(20)", log.truncate(20).await)?;
    why.ok("persisting entries 20..=25 in term 3", log.persist_entries(entries(20, 25, 3)).await)?;
    let left = [&old[..19], &entries(20, 25, 3)].concat();
    expect_log(&*log, why, "after truncate(20) and further writes", none, &left).await?;
    held()
}

/// If [`StorageEngine::never_waits`] returns true, writes complete on the first poll.
pub async fn who_never_waits_is_ready_at_once<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("when never_waits() returns true, writes run on application or network threads, which must not \
        block");
    let engine = fresh(builder, why).await?;
    if !engine.never_waits() {
        return not_checked("the law applies only if never_waits() returns true");
    }
    let log = engine.log_store();
    at_once(why, "persisting entries 1..=4", log.persist_entries(entries(1, 4, 1)))?;
    at_once(why, "truncate(4)", log.truncate(4))?;
    at_once(why, "replace_from(3, 3..=5)", log.replace_from(3, entries(3, 5, 2)))?;
    at_once(why, "flush()", log.flush())?;
    let written = [entries(1, 2, 1), entries(3, 5, 2)].concat();
    expect_log(&*log, why, "after non-blocking writes", LogId::default(), &written).await?;
    held()
}

fn at_once(why: Why, doing: &str, write: impl Future<Output = Result<(), Error>>) -> Result<(), Violation> {
    // Not the budget of the task that runs the law: only what the store does makes it wait.
    let mut write = pin!(tokio::task::unconstrained(write));
    match write.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => why.ok(doing, result),
        Poll::Pending => {
            Err(why.violation(format!("{doing} completes on the first poll"), "the future returned Pending"))
        }
    }
}
