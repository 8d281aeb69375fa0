//! The keys that are written while the store is being copied to a new file.

use d_engine_core::{Bytes, WriteBatch, WriteOp};

use crate::recent::OVERHEAD_BYTES;

/// Bounds the memory of the keys if the copy cannot keep up.
const MEMORY_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub(crate) struct Changed {
    /// In the order of the writes, with repetitions.
    pub(crate) keys: Vec<Bytes>,
    pub(crate) value_bytes: usize,
    memory_bytes: usize,
}

impl Changed {
    /// Records the keys of a batch. Returns false once there are too many.
    pub(crate) fn add(&mut self, batch: &WriteBatch) -> bool {
        for op in &batch.ops {
            let (key, value_bytes) = match op {
                WriteOp::Put(key, value) => (key, value.len()),
                WriteOp::Delete(key) => (key, 0),
            };
            // A copy, because the key may share its allocation with the value.
            self.keys.push(Bytes::copy_from_slice(key));
            self.value_bytes += value_bytes;
            self.memory_bytes += key.len() + OVERHEAD_BYTES;
        }
        self.memory_bytes <= MEMORY_BYTES_MAX
    }
}
