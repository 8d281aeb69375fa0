//! The response fields of etcd 3.6.
//!
//! The generated structs are public, and a new field would break struct literals. Protobuf merges concatenated messages, so these
//! fields are encoded after the generated ones.

use prost::Message;

use crate::proto::etcdserverpb::DowngradeInfo;

/// A response and its additional fields.
pub(crate) struct Extended<T, A>(pub(crate) T, pub(crate) A);

#[derive(Message)]
pub(crate) struct StatusAdditions {
    #[prost(string, tag = "11")]
    pub(super) storage_version: String,
    #[prost(int64, tag = "12")]
    pub(super) db_size_quota: i64,
    #[prost(message, optional, tag = "13")]
    pub(super) downgrade_info: Option<DowngradeInfo>,
}

#[derive(Message)]
pub(crate) struct HashKvAdditions {
    #[prost(int64, tag = "4")]
    pub(super) hash_revision: i64,
}

#[derive(Message)]
pub(crate) struct SnapshotAdditions {
    #[prost(string, tag = "4")]
    pub(super) version: String,
}
