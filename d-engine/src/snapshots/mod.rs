//! Snapshots on disk, and archives of them.

pub mod archive;
mod sequence;
pub(crate) mod store;
