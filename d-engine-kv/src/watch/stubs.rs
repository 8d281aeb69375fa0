//! Keeps stubs out of the watch buffer: their values are read if the buffer has room, and otherwise omitted like those of a large
//! deletion.

use bytes::Bytes;
use d_engine_core::{KvView, Result};

use crate::format::layout::user_key;
use crate::format::stub::{Stub, is_stub};
use crate::history::change::{Change, Omission, Room};
use crate::store::staging::read_record;

/// Replaces the stubs for which there is room. `view` must not have the changes yet.
pub(crate) fn resolve(changes: &mut [Change], view: &dyn KvView, room: Room) -> Result<()> {
    let missing = |bytes: &Option<Bytes>| bytes.as_deref().and_then(Stub::of).map_or(0, |stub| stub.value.len);
    let record_bytes: usize = changes.iter().map(|change| missing(&change.record)).sum();
    let prev_bytes: usize = changes.iter().map(|change| missing(&change.prev)).sum();
    if record_bytes > room.without_prevs {
        return Ok(());
    }
    let has_prevs = record_bytes + prev_bytes <= room.with_prevs;
    for Change { key, record, prev, .. } in changes {
        for bytes in record.iter_mut().chain(prev.as_mut().filter(|_| has_prevs)) {
            if let Some(stub) = Stub::of(bytes) {
                *bytes = read_record(view, key, stub)?;
            }
        }
    }
    Ok(())
}

/// Returns an omission for each revision that still has stubs, and drops its previous records.
pub(crate) fn omit(changes: &mut [Change]) -> Vec<Omission> {
    let mut omissions = Vec::new();
    for group in changes.chunk_by_mut(|left, right| left.revision == right.revision) {
        let lacks_records = group.iter().any(|change| change.record.as_deref().is_some_and(is_stub));
        if lacks_records || group.iter().any(|change| change.prev.as_deref().is_some_and(is_stub)) {
            group.iter_mut().for_each(|change| change.prev = None);
            // The buffer learns the other keys from the changes. A range would also cancel the watches between them.
            let key = user_key(&group[0].key);
            let keys = [key.clone(), key];
            omissions.push(Omission { revision: group[0].revision, keys, has_changes: !lacks_records });
        }
    }
    omissions
}
