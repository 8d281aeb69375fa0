//! The law that removed entries never return.

use d_engine_core::{Entry, EntryKind, LogId, LogStore, StorageEngine};

use super::{StorageEngineBuilder, expect_log, fresh, reopen};
use crate::entries::entries;
use crate::suite::law::{LawResult, Why, held};

/// The ways in which the entries from index 4 on leave the log.
#[derive(Clone, Copy)]
enum Removal {
    Replace,
    Truncate,
    ConflictingPurge,
    Reset,
}

/// Entries that were replaced, truncated, discarded or reset do not return when the entries that took their place are purged. A
/// store breaks this law if a purge deletes the record of the removal, but not the removed entries.
pub async fn removed_entries_stay_away_after_a_purge<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("removed entries were never committed; if they return, the node applies or replicates writes that \
        the cluster has discarded");
    // The large entries make a store with segments start a new one.
    for (removal, doing, entry_bytes) in [
        (Removal::Replace, "replace_from(4, …)", 10),
        (Removal::Replace, "replace_from(4, …) with large entries", 600 << 10),
        (Removal::Truncate, "truncate(4)", 10),
        (Removal::ConflictingPurge, "purge(2.3), which discards the log", 10),
        (Removal::Reset, "reset()", 10),
    ] {
        let mut engine = fresh(builder, why).await?;
        let log = engine.log_store();
        why.ok("persisting entries 1..=20", log.persist_entries(entries(1, 20, 1)).await)?;
        why.ok("flush()", log.flush().await)?;
        let new: Vec<Entry> =
            (4..=7).map(|index| Entry::new(index, 2, EntryKind::Command, vec![index as u8; entry_bytes])).collect();
        let (removed, missing) = match removal {
            Removal::Replace => (log.replace_from(4, new[..1].to_vec()).await, new[1..].to_vec()),
            Removal::Truncate => (log.truncate(4).await, new.clone()),
            Removal::ConflictingPurge => (log.purge(LogId::new(2, 3)).await, new.clone()),
            Removal::Reset => (log.reset().await, [entries(1, 3, 2), new.clone()].concat()),
        };
        why.ok(doing, removed)?;
        for entry in missing {
            why.ok("persisting an entry", log.persist_entries(vec![entry]).await)?;
            why.ok("flush()", log.flush().await)?;
        }
        drop(log);
        for (up_to, left) in [(LogId::new(2, 6), &new[3..]), (LogId::new(2, 7), &[])] {
            why.ok(&format!("purge({up_to})"), engine.log_store().purge(up_to).await)?;
            let when = format!("after entries 1..=20, {doing}, new entries up to 2.7 and purge({up_to})");
            expect_log(&*engine.log_store(), why, &when, up_to, left).await?;
            if !engine.is_volatile() {
                engine = reopen(builder, why, engine).await?;
                expect_log(&*engine.log_store(), why, &format!("{when}, in the reopened store"), up_to, left).await?;
            }
        }
    }
    held()
}
