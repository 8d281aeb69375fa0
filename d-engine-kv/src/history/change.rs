//! Changes to keys, which a chunk passes to the history and to watches.

use bytes::Bytes;

/// One change of one key. Until it reaches the watch buffer, its records may be stubs.
#[derive(Debug, Clone)]
pub(crate) struct Change {
    /// The store's revision after the change.
    pub(crate) revision: u64,
    /// The key in the store.
    pub(crate) key: Bytes,
    /// The stored bytes of the new record, or `None` if the key was deleted.
    pub(crate) record: Option<Bytes>,
    /// The stored bytes of the previous record.
    pub(crate) prev: Option<Bytes>,
}

impl Change {
    /// Its approximate size in memory.
    pub(crate) fn size(&self) -> usize {
        let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        size_of::<Self>() + self.key.len() + len(&self.record) + len(&self.prev)
    }
}

/// How many bytes of changes from large deletions the watch buffer can use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    /// Above this size, the previous records are left out.
    pub(crate) with_prevs: usize,
    /// Above this size, the changes are left out.
    pub(crate) without_prevs: usize,
}

/// A revision whose changes did not fit into the [`Room`].
#[derive(Debug)]
pub(crate) struct Omission {
    pub(crate) revision: u64,
    /// The first and the last user key of a range that covers the changes which were not collected.
    pub(crate) keys: [Bytes; 2],
    /// Only the previous records are missing.
    pub(crate) has_changes: bool,
}
