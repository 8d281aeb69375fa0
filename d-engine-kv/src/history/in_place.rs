//! Leaves the records that a chunk deletes in place, if the disk has no room for their copies in the history.

use std::collections::HashSet;

use bytes::Bytes;
use d_engine_core::{Result, WriteBatch, WriteOp};

use crate::format::layout::{leased_key, user_key, version_key, version_stem};
use crate::format::record::Record;
use crate::format::stub::{Stub, record_len};
use crate::history::change::Change;
use crate::store::deferred_delete::Shortage;
use crate::store::removal::Removal;

/// Takes the writes that move such records out of a chunk's batch, and returns removals with the same effect. History must be on,
/// and the store at `stored_revision`.
pub(crate) fn defer_copies(
    changes: &[Change],
    stored_revision: u64,
    shortage: &Shortage,
    batch: &mut WriteBatch,
) -> Result<Vec<Removal>> {
    let mut removals = Vec::new();
    let mut list_room = shortage.list_room();
    let records = changes.iter().filter(|change| change.record.is_none()).flat_map(|change| &change.prev);
    if list_room == 0 || shortage.prefers_copy(records.map(|prev| record_len(prev)).sum()) {
        return Ok(removals);
    }
    let deleted: HashSet<_> =
        batch.ops.iter().filter_map(|op| if let WriteOp::Delete(key) = op { Some(key) } else { None }).collect();
    let mut omitted = HashSet::new();
    for change in changes {
        let Change { revision, key, record: None, prev: Some(prev) } = change else { continue };
        let header = Stub::of(prev).map_or_else(|| prev.clone(), |stub| Bytes::copy_from_slice(stub.header));
        let Record { mod_revision, lease, .. } = Record::decode(header)?;
        // A record cannot stay if this chunk has created it, or writes its key again.
        if mod_revision > stored_revision || !deleted.contains(key) || shortage.try_copy(record_len(prev)) {
            continue;
        }
        let removal = Removal {
            revision: *revision,
            keeps_history: true,
            first: user_key(key),
            last: user_key(key),
            ..Removal::default()
        };
        let Some(left) = list_room.checked_sub(removal.encoded_len()) else { break };
        list_room = left;
        omitted.extend([key.clone(), version_key(version_stem(&key[1..]), *revision)]);
        omitted.extend((lease != 0).then(|| leased_key(lease, &key[1..])));
        removals.push(removal);
    }
    batch.ops.retain(|(WriteOp::Put(key, _) | WriteOp::Delete(key))| !omitted.contains(key));
    Ok(removals)
}
