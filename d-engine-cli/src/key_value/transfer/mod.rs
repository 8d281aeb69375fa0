//! export, import: keys and values as text files, to look at, to keep, or to move to and from other stores.

mod consul;
#[cfg(feature = "etcd")]
mod etcd;
pub(crate) mod export;
mod format;
pub(crate) mod import;
mod notes;
