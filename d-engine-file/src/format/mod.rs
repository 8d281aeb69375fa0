//! The on-disk format of the log: segments, their batches, and the seals of complete segments. No I/O.

pub(crate) mod batch;
pub(crate) mod pack;
pub(crate) mod seal;
pub(crate) mod segment;
