//! A key-value store, as the crash laws see it.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::{Direction, Error, KeyRange, KvStore, StoreLimits, WriteBatch, WriteOp, checksum};

use super::KvStoreBuilder;
use super::call::{KvCall, Map, Replace, Span};
use crate::crash::redirect::BuilderIn;
use crate::crash::subject::{Overlapping, Style, Subject, Unreadable};
use crate::model::data::largest_batch;

/// The store of a builder.
pub(crate) struct Kv<'b, B>(pub(crate) BuilderIn<'b, B>);

/// The key whose value counts the writes.
const MARKER: &[u8] = b"marker";

fn key(random: &mut fastrand::Rng) -> Bytes {
    crate::entries::key(random.u64(..60))
}

/// A value that tells the call.
fn value(random: &mut fastrand::Rng, number: u64, len: usize) -> Bytes {
    let mut value = format!("{number}:{}:", random.u32(..)).into_bytes();
    let from = value.len();
    value.resize(from + len, 0);
    random.fill(&mut value[from..]);
    value.into()
}

fn batch(random: &mut fastrand::Rng, number: u64, most: usize, len_max: usize) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(MARKER, value(random, number, 0));
    for _ in 0..random.usize(1..most) {
        if random.u8(..4) == 0 {
            batch.delete(key(random));
        } else {
            let len = random.usize(..len_max);
            batch.put(key(random), value(random, number, len));
        }
    }
    batch
}

fn replacement(method: Replace, random: &mut fastrand::Rng, number: u64, len: usize) -> KvCall {
    KvCall::ReplaceAll(method, (0..len).map(|_| (key(random), value(random, number, 30))).collect())
}

/// Deletes at most two keys, because a crash may leave any subset of them.
fn short_deletion(state: &Map) -> KvCall {
    let last = state.keys().take(2).last().cloned().unwrap_or(Bytes::from_static(MARKER));
    KvCall::DeleteRange(Span(Bound::Unbounded, Bound::Included(last)))
}

impl<B: KvStoreBuilder> Subject for Kv<'_, B> {
    type Store = Arc<B::Store>;
    type Call = KvCall;
    type State = Map;

    const NAME: &'static str = "key-value store";
    const OVERLAPPING: &'static str = "another thread's flush()";
    const TOUR: u64 = 12;
    const BULK: u64 = 16;
    const SUITE: &'static str = super::SUITE;
    const MAY_BEGIN_ANEW: bool = true;

    crate::crash::subject::from_builder!();

    async fn open(&self) -> Result<Self::Store, Error> {
        self.0.enter()?;
        self.0.build().await
    }

    fn is_volatile(&self, store: &Self::Store) -> bool {
        store.is_volatile()
    }

    fn survives_power_loss(&self, _: &Self::Store) -> bool {
        self.0.survives_power_loss()
    }

    fn tells_torn_tail_from_damage(&self) -> bool {
        self.0.tells_torn_tail_from_damage()
    }

    // The contract asks it of the log alone: from the log a state machine is rebuilt.
    fn refused_after(&self, _: &KvCall, _: &Map, _: &mut fastrand::Rng) -> Vec<KvCall> {
        Vec::new()
    }

    fn empty(&self) -> Map {
        Map::new()
    }

    async fn read(&self, store: &Self::Store) -> Result<Map, Unreadable> {
        let pairs = store.scan(KeyRange::ALL, usize::MAX, Direction::Forward)?;
        let mut backward = store.scan(KeyRange::ALL, usize::MAX, Direction::Backward)?;
        backward.reverse();
        if pairs != backward || !pairs.is_sorted_by(|one, next| one.0 < next.0) {
            return Err(Unreadable::Inconsistent("forward and backward scans return different pairs".into()));
        }
        for (key, value) in &pairs {
            if store.get(key)?.as_ref() != Some(value) {
                return Err(Unreadable::Inconsistent(format!("get({key:?}) and scan() return different values")));
            }
        }
        Ok(pairs.into_iter().collect())
    }

    fn call(&self, state: &Map, style: Style, random: &mut fastrand::Rng, number: u64) -> KvCall {
        match style {
            Style::Flush => return KvCall::Flush,
            Style::Unflushed => return KvCall::Write(batch(random, number, 5, 40)),
            Style::Growing => {
                let mut batch = WriteBatch::new();
                batch.put(format!("growing {number:08}"), value(random, number, 48 << 10));
                return KvCall::Write(batch);
            }
            Style::Bulk => {
                let mut batch = WriteBatch::new();
                batch.put(format!("bulk {number:08}"), vec![b'x'; 256 << 10]);
                return KvCall::Write(batch);
            }
            Style::Tour => {
                return match (number - 1) % Self::TOUR {
                    0 | 10 => KvCall::Write(batch(random, number, 5, 40)),
                    2 => replacement(Replace::Unflushed, random, number, 6),
                    4 => replacement(Replace::InPlace, random, number, 6),
                    5 => replacement(Replace::Atomically, random, number, 6),
                    6 => short_deletion(state),
                    8 => {
                        KvCall::Write(WriteBatch { ops: state.keys().take(1).cloned().map(WriteOp::Delete).collect() })
                    }
                    _ => KvCall::Flush,
                };
            }
            Style::Mixed | Style::Install | Style::UnderView => {}
        }
        match random.u8(..100) {
            0..70 => {
                let len_max = if random.u8(..12) == 0 { 20_000 } else { 100 };
                KvCall::Write(batch(random, number, 12, len_max))
            }
            kind @ 70..76 => {
                let len = random.usize(..80);
                replacement(Replace::ALL[usize::from(kind % 3)], random, number, len)
            }
            76..79 => short_deletion(state),
            _ => KvCall::Flush,
        }
    }

    fn limits(&self, store: &Self::Store) -> StoreLimits {
        store.store_limits()
    }

    fn largest(&self, _: &Map, limits: StoreLimits) -> Option<KvCall> {
        let keys = [Bytes::from(vec![b'a'; limits.key_bytes()])].into_iter().chain((0..).map(crate::entries::key));
        Some(KvCall::puts(keys.zip(largest_batch(limits.value_bytes()))))
    }

    fn overlapping(&self, store: &Self::Store) -> Overlapping {
        let store = Arc::clone(store);
        Box::new(move || store.flush())
    }

    fn flush(&self) -> KvCall {
        KvCall::Flush
    }

    fn is_atomic(&self, call: &KvCall) -> bool {
        !matches!(call, KvCall::DeleteRange(_))
    }

    fn is_durable(&self, call: &KvCall) -> bool {
        call.is_durable()
    }

    fn effects(&self, state: &Map, call: &KvCall) -> Vec<Map> {
        let mut states = Vec::new();
        if let KvCall::DeleteRange(span) = call {
            for key in state.keys().filter(|key| span.range().contains(key)) {
                let mut partial = state.clone();
                partial.remove(key);
                states.push(partial);
            }
        }
        let mut after = state.clone();
        call.apply(&mut after);
        states.push(after);
        states
    }

    async fn run(&self, store: &Self::Store, call: KvCall) -> Result<(), Error> {
        call.run(&**store)
    }

    async fn read_that_hides_damage(&self, store: &Self::Store, state: &Map) -> Option<&'static str> {
        let pairs: Vec<_> = state.clone().into_iter().collect();
        let (keys, values): (Vec<_>, Vec<_>) = pairs.iter().cloned().map(|(key, value)| (key, Some(value))).unzip();
        let mut viewed = None;
        // An error is the correct result of each of these reads.
        let _ = store.with_view(&mut |view| {
            view.scan(KeyRange::ALL, usize::MAX, Direction::Forward).map(|found| viewed = Some(found))
        });
        let scan = |direction| store.scan(KeyRange::ALL, usize::MAX, direction);
        let reads = [
            ("get()", keys.iter().zip(&values).any(|(key, value)| store.get(key).is_ok_and(|found| found != *value))),
            ("get_many()", store.get_many(&keys).is_ok_and(|found| found != values)),
            ("scan()", scan(Direction::Forward).is_ok_and(|found| found != pairs)),
            ("a backward scan()", scan(Direction::Backward).is_ok_and(|found| found.iter().rev().ne(&pairs))),
            ("KvView::scan()", viewed.is_some_and(|found| found != pairs)),
            ("scrub()", store.scrub(&mut ()).is_ok() && scan(Direction::Forward).is_err()),
        ];
        reads.into_iter().find_map(|(read, hides)| hides.then_some(read))
    }

    fn describe(&self, state: &Map) -> String {
        let all: Vec<&[u8]> = state.iter().flat_map(|(key, value)| [&key[..], b"\0", &value[..], b"\0"]).collect();
        let marker = state.get(MARKER).map(|value| String::from_utf8_lossy(value).into_owned());
        let marker = marker.unwrap_or_else(|| "none".into());
        format!("{} keys, marker {marker}, checksum {:08x}", state.len(), checksum(&all))
    }
}
