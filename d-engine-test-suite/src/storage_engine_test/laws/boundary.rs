//! Laws of the purge boundary.

use d_engine_core::{Error, HardState, LogId, LogStore, MetaStore, StorageEngine};

use super::{StorageEngineBuilder, expect_compacted, expect_log, fresh};
use crate::entries::entries;
use crate::suite::law::{LawResult, Why, held};

/// Purging up to an entry in the log keeps all later entries.
pub async fn purge_keeps_what_follows_a_matching_entry<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why(
        "a purge must keep the entries after the snapshot index; they are not in the snapshot, so removing them loses \
        acknowledged writes",
    );
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    why.ok("persisting entries 1..=10", log.persist_entries(entries(1, 10, 2)).await)?;
    why.ok("purge(2.4)", log.purge(LogId::new(2, 4)).await)?;
    expect_log(&*log, why, "after purge(2.4)", LogId::new(2, 4), &entries(5, 10, 2)).await?;
    expect_compacted(&*log, why, 1..=10, 5).await?;
    expect_compacted(&*log, why, 4..=4, 5).await?;

    why.ok("purging the entire log (up to term 2, index 10)", log.purge(LogId::new(2, 10)).await)?;
    expect_log(&*log, why, "after purging the entire log", LogId::new(2, 10), &[]).await?;
    why.ok("persisting entries 11..=12", log.persist_entries(entries(11, 12, 3)).await)?;
    expect_log(&*log, why, "after further writes", LogId::new(2, 10), &entries(11, 12, 3)).await?;
    expect_compacted(&*log, why, 10..=12, 11).await?;
    held()
}

/// Purging up to an id that is not in the log drops the whole log. This happens when a snapshot is installed.
pub async fn purge_of_another_term_drops_the_whole_log<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("a log that conflicts with an installed snapshot has diverged from the committed history and must \
        be discarded");
    for (what, up_to) in [
        ("whose term is higher than the stored entry's", LogId::new(5, 4)),
        ("whose term is lower than the stored entry's", LogId::new(1, 4)),
        ("whose index is past the end of the log", LogId::new(2, 30)),
    ] {
        let engine = fresh(builder, why).await?;
        let log = engine.log_store();
        why.ok("persisting entries 1..=10", log.persist_entries(entries(1, 10, 2)).await)?;
        why.ok(&format!("purging up to a log id {what} ({up_to})"), log.purge(up_to).await)?;
        expect_log(&*log, why, &format!("after purging up to a log id {what} ({up_to})"), up_to, &[]).await?;
        expect_compacted(&*log, why, 1..=10, up_to.index + 1).await?;
        let next = entries(up_to.index + 1, up_to.index + 2, 6);
        why.ok("persisting entries after the purge boundary", log.persist_entries(next.clone()).await)?;
        expect_log(&*log, why, "after further writes", up_to, &next).await?;
    }

    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    why.ok("purging an empty log up to term 3, index 7", log.purge(LogId::new(3, 7)).await)?;
    expect_log(&*log, why, "after purging an empty log", LogId::new(3, 7), &[]).await?;
    held()
}

/// A purge at or below the boundary changes nothing, regardless of its term.
pub async fn purge_below_the_boundary_does_nothing<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("a delayed or duplicate purge must not move the purge boundary backward or discard the log");
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    why.ok("persisting entries 1..=6", log.persist_entries(entries(1, 6, 2)).await)?;
    why.ok("purge(2.4)", log.purge(LogId::new(2, 4)).await)?;
    for late in [LogId::new(2, 4), LogId::new(2, 3), LogId::new(1, 1), LogId::new(9, 2), LogId::default()] {
        why.ok(&format!("calling purge({late}) after purge(2.4)"), log.purge(late).await)?;
        let when = format!("after purge(2.4) followed by purge({late})");
        expect_log(&*log, why, &when, LogId::new(2, 4), &entries(5, 6, 2)).await?;
    }
    held()
}

/// A truncate at or below the boundary is refused with `Compacted` and changes nothing.
pub async fn truncate_at_the_boundary_is_refused<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("entries up to the purge boundary are committed, so an attempt to truncate them is a bug in the \
        caller");
    let engine = fresh(builder, why).await?;
    let log = engine.log_store();
    why.ok("persisting entries 1..=6", log.persist_entries(entries(1, 6, 2)).await)?;
    why.ok("purge(2.3)", log.purge(LogId::new(2, 3)).await)?;
    for from in [1, 3] {
        let accepted = |error: &Error| matches!(error, Error::Compacted { .. });
        why.refused(&format!("after purge(2.3), truncate({from})"), log.truncate(from).await, "Compacted", accepted)?;
        expect_log(&*log, why, "after a rejected truncate()", LogId::new(2, 3), &entries(4, 6, 2)).await?;
    }
    why.ok("after purge(2.3), truncate(4)", log.truncate(4).await)?;
    expect_log(&*log, why, "after truncate(4)", LogId::new(2, 3), &[]).await?;
    held()
}

/// A reset empties the log and clears its boundary, but keeps the term and vote.
pub async fn reset_empties_the_log_and_keeps_the_vote<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("reset() must clear the log but keep the hard state; otherwise the node could vote twice in one \
        term");
    let engine = fresh(builder, why).await?;
    let (log, meta) = (engine.log_store(), engine.meta_store());
    let state = HardState::new(7, Some(3), None);
    why.ok("save_hard_state()", meta.save_hard_state(&state))?;
    why.ok("persisting entries 1..=10", log.persist_entries(entries(1, 10, 2)).await)?;
    why.ok("purge(2.4)", log.purge(LogId::new(2, 4)).await)?;
    why.ok("reset()", log.reset().await)?;
    expect_log(&*log, why, "after reset()", LogId::default(), &[]).await?;
    why.equal("after reset(), the hard state", why.ok("load_hard_state()", meta.load_hard_state())?, Some(state))?;
    why.ok("persisting entries 1..=2", log.persist_entries(entries(1, 2, 9)).await)?;
    expect_log(&*log, why, "after reset() and further writes", LogId::default(), &entries(1, 2, 9)).await?;
    held()
}
