//! Revisions, ranges and records in etcd's form.
//!
//! An empty etcd is at revision 1, and an empty state machine at 0. Throughout the server, an `i64` is an etcd revision
//! and a `u64` is a state machine revision.

use bytes::Bytes;
use d_engine::command::{KeySpan, KvRecord};

use crate::proto::mvccpb::KeyValue;

/// As the end of a range: no end. As a key: the first one there can be.
pub(crate) const ZERO: Bytes = Bytes::from_static(&[0]);

pub(crate) fn etcd_revision(revision: u64) -> i64 {
    i64::try_from(revision).unwrap_or(i64::MAX).saturating_add(1)
}

/// `None`: the request names no revision.
pub(crate) fn machine_revision(revision: i64) -> Option<u64> {
    u64::try_from(revision).ok()?.checked_sub(1)
}

pub(crate) fn span(key: &Bytes, range_end: &Bytes) -> KeySpan {
    match range_end[..] {
        [] => KeySpan::key(key.clone()),
        [0] => KeySpan::new(key.clone(), None),
        _ => KeySpan::new(key.clone(), Some(range_end.clone())),
    }
}

pub(crate) fn range_end(span: &KeySpan) -> Bytes {
    if span.single_key().is_some() { Bytes::new() } else { span.end.clone().unwrap_or(ZERO) }
}

pub(crate) fn key_value(record: KvRecord) -> KeyValue {
    KeyValue {
        key: record.key,
        value: record.value,
        create_revision: etcd_revision(record.create_revision),
        mod_revision: etcd_revision(record.mod_revision),
        version: record.version.cast_signed(),
        lease: record.lease.cast_signed(),
    }
}
