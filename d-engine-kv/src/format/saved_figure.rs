//! A figure that a flush saves so that the next start need not measure it: `version u8 | revision u64 | body`, little-endian.
//! It is local to a replica, and valid only at that revision.

use d_engine_core::WriteBatch;

/// The key and the format version of a saved figure.
pub(crate) struct SavedFigure {
    pub(crate) key: &'static [u8],
    pub(crate) version: u8,
}

impl SavedFigure {
    /// The write that saves the body that `encode` appends, unless the value would exceed `value_len_max`.
    pub(crate) fn to_batch(
        &self,
        revision: u64,
        value_len_max: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Option<WriteBatch> {
        let mut saved = self.header(revision);
        encode(&mut saved);
        if saved.len() > value_len_max {
            return None;
        }
        let mut batch = WriteBatch::new();
        batch.put(self.key, saved);
        Some(batch)
    }

    /// The body of a saved value, unless it has another version or describes another revision.
    pub(crate) fn body<'a>(&self, saved: &'a [u8], revision: u64) -> Option<&'a [u8]> {
        saved.strip_prefix(&self.header(revision)[..])
    }

    fn header(&self, revision: u64) -> Vec<u8> {
        [&[self.version][..], &revision.to_le_bytes()].concat()
    }
}
