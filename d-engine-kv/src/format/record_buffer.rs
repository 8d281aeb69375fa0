//! Allocates the records that a chunk creates.

use bytes::{Bytes, BytesMut};
use d_engine_core::{SHORT_VALUE_MAX, compact_bytes};

/// Bytes of one allocation, at most.
const BLOCK_MAX: usize = 16 << 10;
/// Bytes that a record and its key in the store usually have besides the user's key and value.
const USUAL_OVERHEAD: usize = 14;

/// Puts short records into shared blocks, as far as they were announced; any other gets an allocation of its own.
#[derive(Default)]
pub(crate) struct RecordBuffer {
    block: BytesMut,
    announced: usize,
    allocated: usize,
}

impl RecordBuffer {
    /// A put of this many bytes of key and value is to come.
    pub(crate) fn announce(&mut self, len: usize) {
        if len + USUAL_OVERHEAD <= SHORT_VALUE_MAX {
            self.announced += len + USUAL_OVERHEAD;
        }
    }

    /// A copy of the parts, one behind the other.
    pub(crate) fn join(&mut self, parts: &[&[u8]]) -> Bytes {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        if len > SHORT_VALUE_MAX || !self.make_room(len) {
            return compact_bytes(parts);
        }
        self.announced = self.announced.saturating_sub(len);
        parts.iter().for_each(|part| self.block.extend_from_slice(part));
        self.block.split().freeze()
    }

    fn make_room(&mut self, len: usize) -> bool {
        // A block costs two allocations, so it pays from three records on.
        if self.block.capacity() < len && self.announced >= 3 * len {
            self.block = BytesMut::with_capacity(self.announced.min(BLOCK_MAX));
            self.allocated += self.block.capacity();
        }
        self.block.capacity() >= len
    }

    /// Bytes of all its blocks.
    pub(crate) const fn allocated(&self) -> usize {
        self.allocated
    }
}
