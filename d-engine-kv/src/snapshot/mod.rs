//! Writes, installs and inspects snapshots.

pub mod checkpoint;
pub(crate) mod inspect;
pub(crate) mod keys;
pub(crate) mod portable;
pub(crate) mod replica;
pub(crate) mod search;
pub(crate) mod seed;
pub(crate) mod sparing;
