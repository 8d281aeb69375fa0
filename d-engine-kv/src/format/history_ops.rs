//! Builds the keys and lists of the history in one buffer, because an allocation for each would cost more than storing it.

use bytes::Bytes;
use d_engine_core::{SHORT_VALUE_MAX, WriteBatch, WriteOp};

use crate::format::layout::{put_revision_key, put_version_key};
use crate::format::revision_list::{Listed, RevisionList, list_key};

/// Operations that have not been added to a batch yet.
pub(crate) struct HistoryOps<'a> {
    buffer: Vec<u8>,
    /// Each operation with the length of its key.
    ops: Vec<(usize, Op<'a>)>,
}

enum Op<'a> {
    PutVersion(Option<&'a Bytes>),
    /// The list has this length, and follows the key in the buffer.
    PutList(usize),
    Delete,
}

impl<'a> HistoryOps<'a> {
    pub(crate) fn for_changes(count: usize) -> Self {
        Self { buffer: Vec::with_capacity(64 * count), ops: Vec::with_capacity(2 * count) }
    }

    pub(crate) fn put_version(&mut self, user_key: &[u8], revision: u64, replaced: Option<&'a Bytes>) {
        let len = self.append(|out| put_version_key(out, user_key, revision));
        self.ops.push((len, Op::PutVersion(replaced)));
    }

    pub(crate) fn put_list<'k>(&mut self, revision: u64, user_keys: impl Iterator<Item = &'k [u8]>) {
        let key_len = self.append(|out| put_revision_key(out, revision));
        let len = self.append(|out| user_keys.for_each(|key| list_key(key, out)));
        self.ops.push((key_len, Op::PutList(len)));
    }

    pub(crate) fn put_inline_list(&mut self, revision: u64, changes: &[Listed<'_>]) {
        let key_len = self.append(|out| put_revision_key(out, revision));
        let len = self.append(|out| RevisionList::encode(changes, out));
        self.ops.push((key_len, Op::PutList(len)));
    }

    pub(crate) fn delete_version(&mut self, user_key: &[u8], revision: u64) {
        let len = self.append(|out| put_version_key(out, user_key, revision));
        self.ops.push((len, Op::Delete));
    }

    pub(crate) fn delete_list(&mut self, revision: u64) {
        let len = self.append(|out| put_revision_key(out, revision));
        self.ops.push((len, Op::Delete));
    }

    /// A pair that the store may retain gets allocations of its own, so that it does not keep the whole buffer.
    pub(crate) fn add_to(self, batch: &mut WriteBatch, store_copies_short_values: bool) {
        let mut buffer = Bytes::from(self.buffer);
        let mut next = |len: usize, value_len: usize| {
            let bytes = buffer.split_to(len);
            if store_copies_short_values && value_len <= SHORT_VALUE_MAX {
                bytes
            } else {
                Bytes::copy_from_slice(&bytes)
            }
        };
        // The spare room is for the tables and the bookkeeping, which follow.
        batch.ops.reserve(self.ops.len() + 8);
        batch.ops.extend(self.ops.into_iter().map(|(key_len, op)| match op {
            Op::PutVersion(value) => {
                WriteOp::Put(next(key_len, value.map_or(0, Bytes::len)), value.cloned().unwrap_or_default())
            }
            Op::PutList(len) => WriteOp::Put(next(key_len, len), next(len, len)),
            Op::Delete => WriteOp::Delete(next(key_len, 0)),
        }));
    }

    /// Returns the number of bytes that `write` has appended.
    fn append(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> usize {
        let before = self.buffer.len();
        write(&mut self.buffer);
        self.buffer.len() - before
    }
}
