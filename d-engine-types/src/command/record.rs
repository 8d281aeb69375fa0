//! A key with its value and metadata.

use bytes::Bytes;

use super::codec::{Item, codec};

/// A key with its value and metadata.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct KvRecord {
    /// The key.
    pub key: Bytes,
    /// The value. Empty in the response to a `keys_only` read.
    pub value: Bytes,
    /// The store's revision when the key was created.
    pub create_revision: u64,
    /// The store's revision when the key was last changed.
    pub mod_revision: u64,
    /// The number of times the key has been set since it was created, starting at 1.
    pub version: u64,
    /// The lease that the key is attached to, or 0 for none.
    pub lease: u64,
}

impl KvRecord {
    /// Creates a record with no lease. Set the `lease` field to attach one.
    pub fn new(
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        create_revision: u64,
        mod_revision: u64,
        version: u64,
    ) -> Self {
        Self { key: key.into(), value: value.into(), create_revision, mod_revision, version, lease: 0 }
    }
}

codec! { struct KvRecord { key, value, create_revision, mod_revision, version, lease } }

impl Item for KvRecord {
    const LEN_MIN: usize = 40;
}
