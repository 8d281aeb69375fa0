//! The calls that change a key-value store, and their effects on an ordered map.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use d_engine_core::{KeyRange, KvStore, Result, WriteBatch, WriteOp};

use crate::suite::show::Show;

pub(crate) type Map = BTreeMap<Bytes, Bytes>;

#[derive(Debug, Clone)]
pub(crate) enum KvCall {
    Write(WriteBatch),
    DeleteRange(Span),
    ReplaceAll(Replace, Map),
    Flush,
}

impl KvCall {
    pub(crate) fn puts(pairs: impl IntoIterator<Item = (Bytes, Bytes)>) -> Self {
        Self::Write(WriteBatch { ops: pairs.into_iter().map(|(key, value)| WriteOp::Put(key, value)).collect() })
    }

    pub(crate) fn run(self, store: &dyn KvStore) -> Result<()> {
        match self {
            Self::Write(batch) => store.write(batch),
            Self::DeleteRange(span) => store.delete_range(span.range()),
            Self::ReplaceAll(method, pairs) => method.run(store, &mut pairs.into_iter().map(Ok)),
            Self::Flush => store.flush(),
        }
    }

    pub(crate) fn apply(&self, map: &mut Map) {
        match self {
            Self::Write(batch) => {
                for op in &batch.ops {
                    match op {
                        WriteOp::Put(key, value) => map.insert(key.clone(), value.clone()),
                        WriteOp::Delete(key) => map.remove(key),
                    };
                }
            }
            Self::DeleteRange(span) => map.retain(|key, _| !span.range().contains(key)),
            Self::ReplaceAll(_, pairs) => map.clone_from(pairs),
            Self::Flush => {}
        }
    }

    pub(crate) fn is_durable(&self) -> bool {
        matches!(self, Self::Flush | Self::ReplaceAll(Replace::Atomically | Replace::InPlace, _))
    }
}

impl Show for KvCall {
    fn show(&self) -> String {
        let op = |op: &WriteOp| match op {
            WriteOp::Put(key, value) => format!("put {} ({} bytes)", key.show(), value.len()),
            WriteOp::Delete(key) => format!("delete {}", key.show()),
        };
        match self {
            Self::Write(WriteBatch { ops }) if ops.len() > 4 => format!("write({} operations)", ops.len()),
            Self::Write(WriteBatch { ops }) => format!("write({})", ops.iter().map(op).collect::<Vec<_>>().show()),
            Self::DeleteRange(span) => format!("delete_range({})", span.range().show()),
            Self::ReplaceAll(method, pairs) => format!("{}({} pairs)", method.name(), pairs.len()),
            Self::Flush => "flush()".into(),
        }
    }
}

/// The methods that replace all contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replace {
    Atomically,
    InPlace,
    Unflushed,
}

impl Replace {
    pub(crate) const ALL: [Self; 3] = [Self::Atomically, Self::InPlace, Self::Unflushed];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Atomically => "replace_all",
            Self::InPlace => "replace_all_in_place",
            Self::Unflushed => "replace_all_unflushed",
        }
    }

    pub(crate) fn run(
        self,
        store: &dyn KvStore,
        pairs: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>,
    ) -> Result<()> {
        match self {
            Self::Atomically => store.replace_all(pairs),
            Self::InPlace => store.replace_all_in_place(pairs),
            Self::Unflushed => store.replace_all_unflushed(pairs),
        }
    }
}

/// A [`KeyRange`] that owns its bounds.
#[derive(Debug, Clone)]
pub(crate) struct Span(pub(crate) Bound<Bytes>, pub(crate) Bound<Bytes>);

impl Span {
    pub(crate) const ALL: Self = Self(Bound::Unbounded, Bound::Unbounded);

    pub(crate) fn inclusive(first: Bytes, last: Bytes) -> Self {
        Self(Bound::Included(first), Bound::Included(last))
    }

    pub(crate) fn range(&self) -> KeyRange<'_> {
        KeyRange { start: self.0.as_ref().map(|key| &key[..]), end: self.1.as_ref().map(|key| &key[..]) }
    }
}
