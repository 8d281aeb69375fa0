//! Laws of a clean close and reopen. The kill and power-cut laws cover what a crash may lose.

use d_engine_core::{Entry, EntryKind, Error, LogId, LogStore, LogSummary, StorageEngine};

use super::{StorageEngineBuilder, expect_log, fresh, reopen};
use crate::crash::location::{independent, moved};
use crate::crash::redirect::BuilderIn;
use crate::entries::{batch, entries, of_every_kind};
use crate::reopen::open_again;
use crate::storage_engine_test::subject::{Log, Vote};
use crate::suite::law::{LawResult, Why, held, not_checked};

const VOLATILE: &str = "the engine is volatile";

/// The log stays usable through its own handle after the engine is dropped.
pub async fn handles_outlive_the_engine<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("the node keeps only the log store handle, which must remain usable after the engine is dropped");
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    drop(engine);
    why.ok("calling persist_entries() after dropping the engine", log.persist_entries(entries(1, 3, 1)).await)?;
    why.ok("calling flush() after dropping the engine", log.flush().await)?;
    expect_log(&*log, why, "after dropping the engine", LogId::default(), &entries(1, 3, 1)).await?;
    held()
}

/// A no-op entry is stored with its data, also across a reopen.
pub async fn a_no_op_keeps_its_data<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("consistency checks are no-ops with data, so a replica that drops the data is never checked");
    let mut engine = fresh(builder, why).await?;
    let written = [&b"\x01check"[..], b"", &[0; 300]];
    let written: Vec<_> = (1..).zip(written).map(|(index, data)| Entry::new(index, 1, EntryKind::Noop, data)).collect();
    why.ok("persisting no-ops with data", engine.log_store().persist_entries(written.clone()).await)?;
    why.ok("flush()", engine.log_store().flush().await)?;
    expect_log(&*engine.log_store(), why, "after persisting no-ops with data", LogId::default(), &written).await?;
    if !engine.is_volatile() {
        engine = reopen(builder, why, engine).await?;
        expect_log(&*engine.log_store(), why, "after reopening the store", LogId::default(), &written).await?;
    }
    held()
}

/// Flushed entries survive a reopen, including entries appended after an earlier reopen.
pub async fn flushed_entries_survive_a_reopen<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("flushed entries are acknowledged, so they must survive a restart; otherwise, committed writes can \
        be lost");
    let mut engine = fresh(builder, why).await?;
    if engine.is_volatile() {
        return not_checked(VOLATILE);
    }
    let mut random = fastrand::Rng::with_seed(9);
    let mut all: Vec<Entry> = Vec::new();
    for _ in 0..4 {
        let log = engine.log_store();
        for count in [5, 1, 300] {
            let last = all.last().map_or(LogId::new(1, 0), Entry::id);
            let written = batch(&mut random, last.index + 1, count, last.term, 600);
            why.ok(&format!("persisting a batch of size {count}"), log.persist_entries(written.clone()).await)?;
            all.extend(written);
        }
        why.ok("flush()", log.flush().await)?;
        drop(log);
        engine = reopen(builder, why, engine).await?;
        expect_log(&*engine.log_store(), why, "after reopening the store", LogId::default(), &all).await?;
    }
    held()
}

/// Entries of every kind and length survive a reopen, as do the entries after them. This includes empty entries and batches that
/// span several terms.
pub async fn entries_of_every_kind_survive_a_reopen<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("every new leader appends an empty entry, so a store that mistakes an empty entry for the end of \
        the log loses all later entries");
    let engine = fresh(builder, why).await?;
    if engine.is_volatile() {
        return not_checked(VOLATILE);
    }
    let mut all = of_every_kind(1, 1);
    why.ok("persisting entries of various kinds and sizes", engine.log_store().persist_entries(all.clone()).await)?;
    let next = all.len() as u64 + 1;
    // Alone as well, as a new leader writes it.
    for entry in [Entry::new(next, 4, EntryKind::Noop, []), Entry::new(next + 1, 4, EntryKind::Command, b"next")] {
        why.ok("persisting one entry", engine.log_store().persist_entries(vec![entry.clone()]).await)?;
        all.push(entry);
    }
    why.ok("flush()", engine.log_store().flush().await)?;
    let engine = reopen(builder, why, engine).await?;
    let log = engine.log_store();
    expect_log(&*log, why, "after reopening the store", LogId::default(), &all).await?;
    let mut expected = LogSummary::new(LogId::default());
    for entry in &all {
        why.ok("building the expected summary", expected.push(entry))?;
    }
    why.equal("after reopening the store, summary()", why.ok("summary()", log.summary().await)?, expected)?;
    held()
}

/// Dropping the last handle flushes the store and releases its lock, so an immediate reopen finds every entry.
pub async fn a_closed_store_reopens_with_everything<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("after a clean shutdown, a node must restart with all of its log entries");
    let engine = fresh(builder, why).await?;
    if engine.is_volatile() {
        return not_checked(VOLATILE);
    }
    why.ok("persisting entries 1..=9", engine.log_store().persist_entries(entries(1, 9, 1)).await)?;
    why.ok("truncate(8)", engine.log_store().truncate(8).await)?;
    let engine = reopen(builder, why, engine).await?;
    let all = entries(1, 7, 1);
    expect_log(
        &*engine.log_store(),
        why,
        "after closing the store without a flush and reopening it",
        LogId::default(),
        &all,
    )
    .await?;
    held()
}

/// A purge is durable without a flush. Its boundary survives a reopen, even if the purge emptied the log.
pub async fn purge_is_durable_on_return<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("the purge boundary determines which snapshot the node needs at startup; without the boundary, a \
        fully purged log is indistinguishable from a new log");
    let mut engine = fresh(builder, why).await?;
    if engine.is_volatile() {
        return not_checked(VOLATILE);
    }
    why.ok("persisting entries 1..=10", engine.log_store().persist_entries(entries(1, 10, 2)).await)?;
    for (up_to, left) in
        [(LogId::new(2, 4), entries(5, 10, 2)), (LogId::new(2, 10), Vec::new()), (LogId::new(5, 90), Vec::new())]
    {
        why.ok(&format!("purge({up_to})"), engine.log_store().purge(up_to).await)?;
        engine = reopen(builder, why, engine).await?;
        expect_log(
            &*engine.log_store(),
            why,
            &format!("after calling purge({up_to}) and reopening the store"),
            up_to,
            &left,
        )
        .await?;
    }
    why.ok("persisting entries 91..=92", engine.log_store().persist_entries(entries(91, 92, 6)).await)?;
    why.ok("flush()", engine.log_store().flush().await)?;
    engine = reopen(builder, why, engine).await?;
    let when = "after writing more entries and reopening the store";
    expect_log(&*engine.log_store(), why, when, LogId::new(5, 90), &entries(91, 92, 6)).await?;
    held()
}

/// Entries removed by a flushed truncate or replace never reappear.
pub async fn truncated_entries_stay_away<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("truncated entries were never committed, so they must not reappear after a restart and be applied");
    let mut engine = fresh(builder, why).await?;
    if engine.is_volatile() {
        return not_checked(VOLATILE);
    }
    let none = LogId::default();
    why.ok("persisting entries 1..=10", engine.log_store().persist_entries(entries(1, 10, 1)).await)?;
    why.ok("flush()", engine.log_store().flush().await)?;
    why.ok("truncate(6)", engine.log_store().truncate(6).await)?;
    why.ok("flush()", engine.log_store().flush().await)?;
    engine = reopen(builder, why, engine).await?;
    expect_log(&*engine.log_store(), why, "after calling truncate(6) and reopening the store", none, &entries(1, 5, 1))
        .await?;

    why.ok("replace_from(4, 4..=4)", engine.log_store().replace_from(4, entries(4, 4, 2)).await)?;
    why.ok("flush()", engine.log_store().flush().await)?;
    engine = reopen(builder, why, engine).await?;
    let joined = [entries(1, 3, 1), entries(4, 4, 2)].concat();
    expect_log(
        &*engine.log_store(),
        why,
        "after calling replace_from(4, 4..=4) and reopening the store",
        none,
        &joined,
    )
    .await?;

    why.ok("persisting entries 5..=12 in term 3", engine.log_store().persist_entries(entries(5, 12, 3)).await)?;
    why.ok("flush()", engine.log_store().flush().await)?;
    engine = reopen(builder, why, engine).await?;
    let joined = [joined, entries(5, 12, 3)].concat();
    expect_log(&*engine.log_store(), why, "after writing entries 5..=12 and reopening the store", none, &joined)
        .await?;
    held()
}

/// A reset log is empty after a reopen.
pub async fn reset_is_durable_on_return<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("a node that was reset to rejoin the cluster must not restart with its old log");
    let mut engine = fresh(builder, why).await?;
    if engine.is_volatile() {
        return not_checked(VOLATILE);
    }
    why.ok("persisting entries 1..=10", engine.log_store().persist_entries(entries(1, 10, 1)).await)?;
    why.ok("purge(1.3)", engine.log_store().purge(LogId::new(1, 3)).await)?;
    why.ok("reset()", engine.log_store().reset().await)?;
    engine = reopen(builder, why, engine).await?;
    expect_log(&*engine.log_store(), why, "after calling reset() and reopening the store", LogId::default(), &[])
        .await?;
    why.ok("persisting entries 1..=2", engine.log_store().persist_entries(entries(1, 2, 2)).await)?;
    engine = reopen(builder, why, engine).await?;
    let when = "after resetting the log, writing new entries and reopening the store";
    expect_log(&*engine.log_store(), why, when, LogId::default(), &entries(1, 2, 2)).await?;
    held()
}

/// Opening an engine that is already open returns `Locked`, whichever handle keeps it open.
pub async fn a_second_open_is_locked<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("concurrent writes from two processes corrupt a log");
    let engine = fresh(builder, why).await?;
    if engine.is_volatile() {
        return not_checked(VOLATILE);
    }
    let accepted = |error: &Error| matches!(error, Error::Locked { .. });
    why.ok("persisting entries 1..=3", engine.log_store().persist_entries(entries(1, 3, 1)).await)?;
    why.ok("flush()", engine.log_store().flush().await)?;
    why.refused("calling build() while the engine is open", builder.build().await, "Locked", accepted)?;
    let log = engine.log_store();
    drop(engine);
    why.refused("calling build() while a log store handle exists", builder.build().await, "Locked", accepted)?;
    let reopened = open_again(|| drop(log), || builder.build()).await;
    let log = why.ok("calling build() after dropping the last handle", reopened)?.log_store();
    expect_log(&*log, why, "after a rejected build() and a reopen", LogId::default(), &entries(1, 3, 1)).await?;
    held()
}

/// A new directory yields an empty store that shares no data with the store of another directory.
pub async fn two_directories_are_independent<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    independent(Log(BuilderIn::OwnDirectory(builder))).await?;
    independent(Vote(BuilderIn::OwnDirectory(builder))).await
}

/// A store keeps its contents when its directory is renamed or moved to another volume, and the old path yields an empty store.
pub async fn a_store_moves_with_its_directory<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    moved(Vote(BuilderIn::OwnDirectory(builder))).await?;
    moved(Log(BuilderIn::OwnDirectory(builder))).await
}
