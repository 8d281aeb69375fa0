//! Wrappers that make every store look the same to the state machine, and scans over a store.

pub(crate) mod cold_reads;
pub(crate) mod deferred_delete;
pub(crate) mod long_records;
pub(crate) mod merge;
mod overflow;
pub(crate) mod page;
pub(crate) mod removal;
mod retry;
pub(crate) mod scan;
pub(crate) mod segments;
pub(crate) mod stack;
pub(crate) mod staging;
pub(crate) mod undo;
