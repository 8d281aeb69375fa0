//! A key-value store or a storage engine as the server laws see it: one call for each method, and its expected result.

use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::{
    Direction, Entry, EntryKind, HardState, KeyRange, KvStore, LogStore, MetaStore, Result, WriteBatch, WriteOp,
};

use crate::kv_store_test::call::{KvCall, Map, Replace, Span};
use crate::storage_engine_test::subject::{LogCall, LogState};

/// Starts every key, value and entry, so that an error that quotes one can be recognised.
pub(super) const PRIVATE: &str = "confidential";
/// The usual number of pairs or entries in a write.
const ITEMS: u64 = 6;

#[derive(Clone)]
pub(crate) enum Store {
    Data(Arc<dyn KvStore>),
    Engine(Arc<dyn LogStore>, Arc<dyn MetaStore>),
}

#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) pairs: Map,
    pub(super) log: LogState,
    vote: Option<HardState>,
    /// Makes each write differ from the earlier ones.
    pub(super) writes: u64,
    /// The size of each write, if it is not [`ITEMS`].
    pub(super) items: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    /// `write` or `persist_entries`.
    Write,
    Flush,
    Delete,
    DeleteRange,
    ReplaceAll(Replace),
    Truncate,
    ReplaceFrom,
    Purge,
    Reset,
    SaveVote,
    Data(DataRead),
    Engine(EngineRead),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataRead {
    Get,
    GetMany,
    Scan,
    ScanWithin,
    View,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EngineRead {
    Entry,
    Entries,
    Limited,
    Summary,
    Vote,
}

impl Method {
    pub(crate) const OF_DATA: &[Self] = &[
        Self::Write,
        Self::Delete,
        Self::DeleteRange,
        Self::ReplaceAll(Replace::Atomically),
        Self::ReplaceAll(Replace::InPlace),
        Self::ReplaceAll(Replace::Unflushed),
        Self::Data(DataRead::Get),
        Self::Data(DataRead::GetMany),
        Self::Data(DataRead::Scan),
        Self::Data(DataRead::ScanWithin),
        Self::Data(DataRead::View),
    ];
    pub(crate) const OF_LOG: &[Self] = &[
        Self::Write,
        Self::Truncate,
        Self::ReplaceFrom,
        Self::Purge,
        Self::Reset,
        Self::Engine(EngineRead::Entry),
        Self::Engine(EngineRead::Entries),
        Self::Engine(EngineRead::Limited),
        Self::Engine(EngineRead::Summary),
    ];
    pub(crate) const OF_VOTE: &[Self] = &[Self::SaveVote, Self::Engine(EngineRead::Vote)];

    pub(super) fn is_read(self) -> bool {
        matches!(self, Self::Data(_) | Self::Engine(_))
    }

    /// Whether the method is a write that is durable only after a flush.
    pub(super) fn needs_flush(self) -> bool {
        matches!(self, Self::Write | Self::Delete | Self::DeleteRange | Self::Truncate | Self::ReplaceFrom)
            || self == Self::ReplaceAll(Replace::Unflushed)
    }

    pub(super) fn name(self) -> String {
        let name = match self {
            Self::Write => return "a write".into(),
            Self::Delete => return "a write that deletes a key".into(),
            Self::Flush => "flush",
            Self::DeleteRange => "delete_range",
            Self::ReplaceAll(method) => method.name(),
            Self::Truncate => "truncate",
            Self::ReplaceFrom => "replace_from",
            Self::Purge => "purge",
            Self::Reset => "reset",
            Self::SaveVote => "save_hard_state",
            Self::Data(DataRead::Get) => "get",
            Self::Data(DataRead::GetMany) => "get_many",
            Self::Data(DataRead::Scan) => "scan",
            Self::Data(DataRead::ScanWithin) => "scan_within",
            Self::Data(DataRead::View) => "with_view",
            Self::Engine(EngineRead::Entry) => "entry",
            Self::Engine(EngineRead::Entries) => "get_entries",
            Self::Engine(EngineRead::Limited) => "read_limited",
            Self::Engine(EngineRead::Summary) => "summary",
            Self::Engine(EngineRead::Vote) => "load_hard_state",
        };
        format!("{name}()")
    }
}

impl Store {
    /// Calls a method of a store that should hold `state`. Returns false if a read finds anything else.
    pub(super) async fn call(&self, method: Method, state: &State) -> Result<bool> {
        match (self, method) {
            (Self::Data(store), Method::Data(read)) => return read_data(&**store, read, &state.pairs),
            (Self::Engine(log, meta), Method::Engine(read)) => return read_engine(&**log, &**meta, read, state).await,
            (Self::Data(store), _) => state.data_call(method).run(&**store)?,
            (Self::Engine(_, meta), Method::SaveVote) => meta.save_hard_state(&state.next_vote())?,
            (Self::Engine(log, _), _) => state.log_call(method).run(&**log).await?,
        }
        Ok(true)
    }

    /// Returns the states that an interrupted call may leave. The last is that of the completed call.
    pub(super) fn outcomes(&self, method: Method, state: &State) -> Vec<State> {
        let mut outcomes = vec![state.clone()];
        let mut next = State { writes: state.writes + 1, ..state.clone() };
        match (self, method) {
            (_, Method::Flush | Method::Data(_) | Method::Engine(_)) => {}
            (Self::Data(_), _) => {
                state.data_call(method).apply(&mut next.pairs);
                outcomes.push(next);
            }
            (Self::Engine(..), Method::SaveVote) => outcomes.push(State { vote: Some(state.next_vote()), ..next }),
            (Self::Engine(..), _) => {
                let logs = state.log_call(method).effects(&state.log);
                outcomes.extend(logs.into_iter().map(|log| State { log, ..next.clone() }));
            }
        }
        outcomes
    }
}

impl State {
    fn data_call(&self, method: Method) -> KvCall {
        let pairs = |first: u64| (first..first + self.items.unwrap_or(ITEMS)).map(|number| (key(number), self.value()));
        match method {
            Method::Write => KvCall::puts(pairs(0)),
            Method::Delete => KvCall::Write(WriteBatch { ops: vec![WriteOp::Delete(key(1))] }),
            // One key, because the deletion of several need not be atomic.
            Method::DeleteRange => KvCall::DeleteRange(Span::inclusive(key(2), key(2))),
            Method::ReplaceAll(method) => KvCall::ReplaceAll(method, pairs(1).collect()),
            _ => KvCall::Flush,
        }
    }

    fn log_call(&self, method: Method) -> LogCall {
        let last = self.log.last();
        let items = self.items.unwrap_or(ITEMS);
        let middle = self.log.entries.get(self.log.entries.len() / 2).map_or(last, Entry::id);
        match method {
            Method::Write => LogCall::Persist(self.entries(last.index + 1, items)),
            Method::Truncate => LogCall::Truncate(middle.index),
            Method::ReplaceFrom => LogCall::ReplaceFrom(middle.index, self.entries(middle.index, items)),
            Method::Purge => LogCall::Purge(middle),
            Method::Reset => LogCall::Reset,
            _ => LogCall::Flush,
        }
    }

    pub(super) fn entries(&self, first: u64, count: u64) -> Vec<Entry> {
        (first..first + count)
            .map(|index| Entry::new(index, self.writes + 1, EntryKind::Command, self.value()))
            .collect()
    }

    fn next_vote(&self) -> HardState {
        HardState::new(self.writes + 1, Some(1), None)
    }

    pub(super) fn value(&self) -> Bytes {
        format!("{PRIVATE} value {}", self.writes).into()
    }
}

pub(super) fn key(number: u64) -> Bytes {
    format!("{PRIVATE} key {number:05}").into()
}

fn read_data(store: &dyn KvStore, read: DataRead, expected: &Map) -> Result<bool> {
    let keys: Vec<_> =
        (0..=ITEMS).map(key).chain(expected.range(key(ITEMS + 1)..).map(|(key, _)| key.clone())).collect();
    let pairs = Vec::from_iter(expected.clone());
    Ok(match read {
        DataRead::Get => store.get(&key(0))?.as_ref() == expected.get(&key(0)),
        DataRead::GetMany => {
            store.get_many(&keys)?.iter().map(Option::as_ref).eq(keys.iter().map(|key| expected.get(key)))
        }
        DataRead::Scan => store.scan(KeyRange::ALL, usize::MAX, Direction::Forward)? == pairs,
        DataRead::ScanWithin => {
            store.scan_within(KeyRange::ALL, usize::MAX, usize::MAX, Direction::Backward)?.iter().rev().eq(&pairs)
        }
        DataRead::View => {
            let mut is_right = true;
            store.with_view(&mut |view| {
                view.scan(KeyRange::ALL, usize::MAX, Direction::Forward).map(|found| is_right = found == pairs)
            })?;
            is_right
        }
    })
}

async fn read_engine(log: &dyn LogStore, meta: &dyn MetaStore, read: EngineRead, state: &State) -> Result<bool> {
    let LogState { purged, entries } = &state.log;
    let last = state.log.last();
    if log.purged() != *purged || log.last_index() != last.index {
        return Ok(false);
    }
    let first = purged.index + 1;
    Ok(match read {
        EngineRead::Entry => log.entry(last.index.max(first)).await?.as_ref() == entries.last(),
        EngineRead::Entries => log.get_entries(first..=u64::MAX).await? == *entries,
        EngineRead::Limited => log.read_limited(first..=u64::MAX, usize::MAX).await? == *entries,
        EngineRead::Summary => log.summary().await?.last == last,
        EngineRead::Vote => meta.load_hard_state()? == state.vote,
    })
}
