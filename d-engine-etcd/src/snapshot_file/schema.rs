//! The buckets of etcd's database, and the records in them.

use bytes::Buf as _;

/// [`Revision`] → `mvccpb::KeyValue`: each key's last change before the compaction, and all changes since.
pub(super) const KEY_BUCKET: &str = "key";
/// Id, big-endian → [`Lease`].
pub(super) const LEASE_BUCKET: &str = "lease";
pub(super) const META_BUCKET: &str = "meta";
pub(super) const AUTH_BUCKET: &str = "auth";
/// The key of the auth bucket whose value is one byte: 1 if clients must log in, otherwise 0. It is absent at first.
pub(super) const AUTH_ENABLED_KEY: &[u8] = b"authEnabled";
/// etcd's restore opens some of these without creating them, so they must exist even if empty.
pub(super) const OTHER_BUCKETS: [&str; 6] =
    ["alarm", "authRoles", "authUsers", "cluster", "members", "members_removed"];
/// The keys of the meta bucket that hold the [`Revision`] of a compaction, in ascending order.
pub(super) const COMPACTION_KEYS: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];
/// The revision of a store to which nothing was written.
pub(super) const FIRST_REVISION: i64 = 1;

/// Identifies a change: `main i64 | '_' | sub i64`, big-endian, followed by `'t'` if it is a deletion.
#[derive(Debug, Clone, Copy)]
pub(super) struct Revision {
    pub(super) main: i64,
    pub(super) is_tombstone: bool,
}

impl Revision {
    pub(super) const LEN: usize = 17;

    /// `sub` counts the changes of one transaction.
    pub(super) fn encode(main: i64, sub: i64) -> [u8; Self::LEN] {
        let mut bytes = [b'_'; Self::LEN];
        bytes[..8].copy_from_slice(&main.to_be_bytes());
        bytes[9..].copy_from_slice(&sub.to_be_bytes());
        bytes
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let (main, separator, _sub) = (bytes.try_get_i64().ok()?, bytes.try_get_u8().ok()?, bytes.try_get_i64().ok()?);
        let is_tombstone = bytes == b"t";
        (separator == b'_' && (is_tombstone || bytes.is_empty())).then_some(Self { main, is_tombstone })
    }
}

/// etcd's `leasepb.Lease`, without the remaining time, which etcd stores only with lease checkpoints on.
#[derive(Clone, Copy, prost::Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl_seconds: i64,
}
