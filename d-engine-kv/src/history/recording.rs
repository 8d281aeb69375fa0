//! Adds the changes of a chunk to the history.

use d_engine_core::{KvStore, Result, WriteBatch};

use crate::format::history_ops::HistoryOps;
use crate::format::layout::BY_REVISION_KEY;
use crate::format::record::Record;
use crate::format::revision_list::{CHANGE_OVERHEAD, Listed};
use crate::format::stub::is_stub;
use crate::history::change::Change;
use crate::history::deferred::Deferred;
use crate::history::past::HistoryLayout;
use crate::tables::Tables;

/// One in this many versions of a key is stored by key, which limits the lookups of a read at a past revision.
const CHAIN_LEN_MAX: u64 = 8;
/// The maximum size of a list with inline records, because looking up one of them reads the whole list.
const INLINE_LIST_BYTES_MAX: usize = 16 << 10;

/// Adds the history of a chunk's changes to its batch, if history is on. That includes changes that the same chunk compacts, because
/// a paginated read may hold an earlier revision.
pub(crate) fn keep(
    changes: &[Change],
    deferred: &[Deferred],
    layout: HistoryLayout,
    tables: &mut Tables,
    store: &dyn KvStore,
    batch: &mut WriteBatch,
) -> Result<()> {
    let Some(kept) = tables.settings.history else { return Ok(()) };
    let mut ops = HistoryOps::for_changes(changes.len());
    let mut listed = Vec::new();
    for group in changes.chunk_by(|left, right| left.revision == right.revision) {
        let revision = group[0].revision;
        listed.clear();
        // A large deletion replaces the list of its revision with a plain one.
        if layout == HistoryLayout::ByRevision
            && deferred.binary_search_by_key(&revision, |deletion| deletion.removal.revision).is_err()
        {
            choose_inline(group, kept.compacted, &mut listed)?;
        }
        if listed.iter().all(|(_, inline)| inline.is_none()) {
            group.iter().for_each(|change| ops.put_version(&change.key[1..], revision, change.prev.as_ref()));
            ops.put_list(revision, group.iter().map(|change| &change.key[1..]));
            continue;
        }
        for (change, (key, inline)) in group.iter().zip(&listed) {
            if inline.is_none() {
                ops.put_version(key, revision, change.prev.as_ref());
            }
        }
        ops.put_inline_list(revision, &listed);
        if !std::mem::replace(&mut tables.has_history_by_revision, true) {
            batch.put(BY_REVISION_KEY, &[][..]);
        }
    }
    ops.add_to(batch, store.copies_short_values());
    Ok(())
}

/// Lists the changes of one revision with the records that go inline. Lists nothing if the keys alone are too long.
fn choose_inline<'a>(group: &'a [Change], compacted: u64, listed: &mut Vec<Listed<'a>>) -> Result<()> {
    let key_bytes = group.iter().map(|change| CHANGE_OVERHEAD + change.key.len()).sum();
    let Some(mut room) = INLINE_LIST_BYTES_MAX.checked_sub(key_bytes) else { return Ok(()) };
    for change in group {
        let replaced = change.prev.as_deref().unwrap_or_default();
        // An inline record is found through its successor, which a deletion does not have.
        let is_inline =
            change.record.is_some() && replaced.len() <= room && !is_stub(replaced) && !ends_chain(change, compacted)?;
        room -= if is_inline { replaced.len() } else { 0 };
        listed.push((&change.key[1..], is_inline.then_some(replaced)));
    }
    Ok(())
}

fn ends_chain(change: &Change, compacted: u64) -> Result<bool> {
    let Some(prev) = change.prev.clone().map(Record::decode).transpose()? else { return Ok(false) };
    // A key without retained history has no chain yet. The create revision staggers the keys that change at the same rate.
    Ok(prev.mod_revision > compacted && prev.version.wrapping_add(prev.create_revision) % CHAIN_LEN_MAX == 0)
}
