//! `export` and `import`: keys and values as text files, for inspection, archiving or migration to and from other stores.

mod consul;
#[cfg(feature = "etcd")]
mod etcd;
pub(crate) mod export;
pub(super) mod format;
pub(crate) mod import;
mod notes;
