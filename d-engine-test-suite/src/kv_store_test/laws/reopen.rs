//! Laws of a clean close and reopen. The kill and power-cut laws cover what a crash may lose.

use std::sync::Arc;

use d_engine_core::{Direction, Error, KeyRange, KvStore, WriteBatch};

use super::{KvStoreBuilder, Pair, expect_content, fresh, numbered, of_every_kind, pair, puts, reopen};
use crate::crash::location::{independent, moved};
use crate::crash::redirect::BuilderIn;
use crate::kv_store_test::subject::Kv;
use crate::model::data::MANY;
use crate::model::{Checked, is_quick};
use crate::suite::durable;
use crate::suite::law::{LawResult, Why, held, not_checked};

const VOLATILE: &str = "the store is volatile";
/// Whether the background work outlasts the close is a race.
const BUSY_CLOSES: usize = 3;

/// Flushed writes survive a reopen.
pub async fn flushed_writes_survive_a_reopen<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why = Why("the log may be purged up to the last flushed entry, so flushed data must survive a restart");
    let mut store = fresh(builder, why).await?;
    if store.is_volatile() {
        return not_checked(VOLATILE);
    }
    let content = of_every_kind(&*store);
    why.ok("writing keys and values of various sizes", store.write(puts(&content)))?;
    why.ok("flush()", store.flush())?;
    store = reopen(builder, why, store).await?;
    expect_content(&*store, why, "after flushing keys and values of various sizes and reopening the store", &content)?;
    why.ok("calling replace_all() with no pairs", store.replace_all(&mut std::iter::empty()))?;
    for round in 1..=3u64 {
        let mut content = numbered(round * 1000, &format!("round {round}"));
        content.push(pair("zero", ""));
        why.ok("write()", store.write(puts(&content)))?;
        why.ok("flush()", store.flush())?;
        why.ok("a second flush()", store.flush())?;
        store = reopen(builder, why, store).await?;
        expect_content(&*store, why, "after flushing and reopening the store", &content)?;
    }
    held()
}

/// A store whose `has_durable_state` is true keeps saying so, and is exempt from no law of durability.
pub async fn a_durable_state_keeps_its_promise<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why = durable::WHY;
    let mut store = fresh(builder, why).await?;
    if !store.has_durable_state() {
        return not_checked(durable::NOT_DURABLE);
    }
    // A store with checkpoints makes the promise by default, and the node can rebuild it from one.
    if store.checkpoints().is_none() {
        durable::expect_no_exemption(store.is_volatile(), builder.survives_power_loss(), builder.known_failures())?;
    }
    why.ok("write()", store.write(puts(&numbered(10, "value"))))?;
    why.ok("flush()", store.flush())?;
    why.equal("after a flush, has_durable_state()", store.has_durable_state(), true)?;
    store = reopen(builder, why, store).await?;
    why.equal("after a reopen, has_durable_state()", store.has_durable_state(), true)?;
    held()
}

/// After a reopen without a flush, the store reflects a prefix of the writes, each applied in full, including all flushed ones.
pub async fn a_reopen_shows_a_prefix_of_the_writes<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why = Why("the log is replayed from the last applied log id in the store, \
        so the data must be consistent with that id");
    let mut store = fresh(builder, why).await?;
    if store.is_volatile() {
        return not_checked(VOLATILE);
    }
    // Write n sets key n and a marker that counts the writes; with none there is no marker.
    let after = |n: u64| -> Vec<Pair> {
        let marker = (n > 0).then(|| pair("marker", n.to_string()));
        numbered(n, "value").into_iter().chain(marker).collect()
    };
    let mut shown = 0;
    for flushes in [true, true, false] {
        let last_flushed = if flushes { shown + 5 } else { shown };
        for n in shown + 1..=shown + 9 {
            why.ok("write()", store.write(puts(&after(n)[n as usize - 1..])))?;
            if n == last_flushed {
                why.ok("flush()", store.flush())?;
            }
        }
        store = reopen(builder, why, store).await?;
        let content = why.ok("scan()", store.scan(KeyRange::ALL, usize::MAX, Direction::Forward))?;
        shown = content.len().saturating_sub(1) as u64;
        let expected =
            format!("the reopened store contains at least the {last_flushed} writes made before the last flush");
        why.holds(&expected, shown >= last_flushed, format!("{shown} writes"))?;
        expect_content(
            &*store,
            why,
            &format!("after reopening the store and recovering {shown} writes"),
            &after(shown),
        )?;
    }
    for _ in 0..if is_quick() { 0 } else { BUSY_CLOSES } {
        store = close_while_busy(builder, why, store).await?;
    }
    held()
}

/// Closes the store right after writes that are large enough to start background work.
async fn close_while_busy<B: KvStoreBuilder>(builder: &B, why: Why, store: Arc<B::Store>) -> Checked<Arc<B::Store>> {
    why.ok("calling replace_all() with no pairs", store.replace_all(&mut std::iter::empty()))?;
    let content = numbered(MANY as u64 + 1, "value");
    for batch in content.chunks(MANY) {
        why.ok("write()", store.write(puts(batch)))?;
    }
    let store = reopen(builder, why, store).await?;
    let found = why.ok("scan()", store.scan(KeyRange::ALL, usize::MAX, Direction::Forward))?.len();
    let whole = if found < MANY { 0 } else { found.min(content.len()) };
    let when = format!("after batches of {MANY} pairs and of 1 pair, and a reopen without a flush");
    expect_content(&*store, why, &when, &content[..whole]).map(|()| store)
}

/// `replace_all` is durable without a flush.
pub async fn replace_all_is_durable_on_return<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why = Why("the log is purged once a snapshot is installed, so the installed state must survive a restart");
    let mut store = fresh(builder, why).await?;
    if store.is_volatile() {
        return not_checked(VOLATILE);
    }
    why.ok("write()", store.write(puts(&numbered(400, "old"))))?;
    for new in [numbered(2000, "new"), Vec::new(), of_every_kind(&*store), numbered(30, "newer")] {
        why.ok("replace_all()", store.replace_all(&mut new.iter().cloned().map(Ok)))?;
        store = reopen(builder, why, store).await?;
        expect_content(
            &*store,
            why,
            &format!("after calling replace_all() with {} pairs and reopening the store", new.len()),
            &new,
        )?;
    }
    held()
}

/// Deleting a key does not uncover a value that an earlier write or `replace_all` replaced, even after a reopen.
pub async fn replaced_values_stay_away_after_a_delete<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why = Why("a replica on which a deleted key returns with an older value diverges from the others");
    for doing in ["write()", "replace_all()"] {
        let mut store = fresh(builder, why).await?;
        why.ok("write()", store.write(puts(&numbered(30, "old"))))?;
        why.ok("flush()", store.flush())?;
        let new = numbered(30, "new");
        let replaced = match doing {
            "write()" => store.write(puts(&new)),
            _ => store.replace_all(&mut new.iter().cloned().map(Ok)),
        };
        why.ok(doing, replaced)?;
        why.ok("flush()", store.flush())?;
        for (deleted, left) in [(&new[..20], &new[20..]), (&new[20..], &[])] {
            let mut batch = WriteBatch::new();
            deleted.iter().for_each(|(key, _)| batch.delete(key.clone()));
            why.ok("deleting keys", store.write(batch))?;
            why.ok("flush()", store.flush())?;
            let when = format!("after replacing 30 values with {doing} and deleting {} keys", 30 - left.len());
            expect_content(&*store, why, &when, left)?;
            if !store.is_volatile() {
                store = reopen(builder, why, store).await?;
                expect_content(&*store, why, &format!("{when}, in the reopened store"), left)?;
            }
        }
    }
    held()
}

/// Opening a store that is already open returns `Locked`.
pub async fn a_second_open_is_locked<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why = Why("concurrent writes from two processes corrupt a store");
    let store = fresh(builder, why).await?;
    if store.is_volatile() {
        return not_checked(VOLATILE);
    }
    let accepted = |error: &Error| matches!(error, Error::Locked { .. });
    let written = numbered(2, "value");
    for (pair, doing) in written.iter().zip(["calling build() while the store is open", "calling build() once more"]) {
        why.refused(doing, builder.build().await, "Locked", accepted)?;
        why.ok("writing after a rejected build()", store.write(puts([pair])).and_then(|()| store.flush()))?;
    }
    expect_content(&*reopen(builder, why, store).await?, why, "after a rejected build() and a reopen", &written)?;
    held()
}

/// A new directory yields an empty store that shares no data with the store of another directory.
pub async fn two_directories_are_independent<B: KvStoreBuilder>(builder: &B) -> LawResult {
    independent(Kv(BuilderIn::OwnDirectory(builder))).await
}

/// A store keeps its contents when its directory is renamed or moved to another volume, and the old path yields an empty store.
pub async fn a_store_moves_with_its_directory<B: KvStoreBuilder>(builder: &B) -> LawResult {
    moved(Kv(BuilderIn::OwnDirectory(builder))).await
}
