//! Takes a key-value store to its size limits, and to the ends of the key space.

use std::collections::VecDeque;
use std::ops::Bound;

use bytes::Bytes;
use d_engine_core::{Direction, StoreLimits, WriteBatch, WriteOp};
use fastrand::Rng;

use super::{Store, expect_scan, expect_value};
use crate::kv_store_test::call::{KvCall, Map, Replace, Span};
use crate::model::atomic::{self, Change};
use crate::model::data::{MANY, lengths, noise};
use crate::model::scrubs::Probe;
use crate::model::{Checked, Checking, Place, is_quick};
use crate::suite::law::{Why, held, unwinding};
use crate::suite::show::Show;

const WHY: Why = Why("a committed write that the store cannot hold stops the node at every restart; declare lower \
    limits in store_limits(), so that the leader rejects such a write");

pub(crate) fn check(place: &dyn Place<Store>) -> Checking<'_> {
    Box::pin(async move {
        let limits = place.open_empty(WHY).await?.0.store_limits();
        let (key_max, value_max) = (limits.key_bytes(), limits.value_bytes());
        let data = noise(&mut Rng::with_seed(1), value_max + 256);
        let values = |lengths: Vec<usize>| -> Map {
            let key = |at: usize| Bytes::copy_from_slice(&at.to_be_bytes());
            lengths.into_iter().enumerate().map(|(at, len)| (key(at), data.slice(at % 256..at % 256 + len))).collect()
        };
        let mut largest = vec![1 << 20; (StoreLimits::BATCH_BYTES - value_max) >> 20];
        largest.insert(0, value_max);
        let inputs = [
            (format!("keys of up to {key_max} bytes"), long_keys(key_max)),
            ("values of many lengths up to 64 KiB".into(), values(lengths().collect())),
            (format!("a batch of {MANY} pairs"), values(vec![1; MANY])),
            (format!("a batch of 64 MiB, with a value of {value_max} bytes"), values(largest)),
        ];
        for (input, pairs) in inputs.into_iter().take(if is_quick() { 1 } else { usize::MAX }) {
            let stored = unwinding(store(place, pairs)).await.and_then(|result| result);
            stored.map_err(|violation| violation.with_note("input", input))?;
        }
        longer_keys_do_not_exist(&place.open_empty(WHY).await?, key_max)?;
        memory_follows_the_contents(&place.open_empty(WHY).await?, values(vec![2_000; 2_000]))?;
        if !is_quick() {
            // Stores tend to pack short values, and to count them separately.
            memory_follows_the_contents(&place.open_empty(WHY).await?, values(vec![400; 4_000]))?;
            runs_of_keys_grow_between_others(&place.open_empty(WHY).await?)?;
            a_store_that_shrinks_stays_intact(&place.open_empty(WHY).await?, values(vec![1_000_000; 12]))?;
        }
        a_small_store_outlasts_many_keys(&place.open_empty(WHY).await?)?;
        held()
    })
}

/// The lowest and the highest key of many lengths, and keys that differ only in their last byte.
fn long_keys(len_max: usize) -> Map {
    let lengths = (1..=17).flat_map(|bits| (1 << bits) - 1..=(1 << bits) + 1).filter(|len| *len < len_max);
    let keys =
        lengths.chain([len_max]).flat_map(|len| [vec![0; len], [vec![0; len - 1], vec![1]].concat(), vec![0xff; len]]);
    keys.enumerate().map(|(at, key)| (key.into(), at.to_string().into())).collect()
}

/// Passes the pairs, or a large part of them, to every method that writes.
async fn store(place: &dyn Place<Store>, pairs: Map) -> Checked {
    let (mut store, mut map, random) = (place.open_empty(WHY).await?, Map::new(), &mut Rng::with_seed(2));
    let keys: Vec<Bytes> = pairs.keys().cloned().collect();
    let sample: Map = pairs.iter().step_by(6).map(|(key, value)| (key.clone(), value.clone())).collect();
    let mut deletes: Vec<_> = sample.keys().cloned().map(WriteOp::Delete).collect();
    random.shuffle(&mut deletes);
    deletes.truncate(deletes.len() * 7 / 8);
    let calls = [
        KvCall::puts(pairs),
        KvCall::ReplaceAll(Replace::Atomically, sample),
        KvCall::DeleteRange(Span(Bound::Excluded(keys[0].clone()), Bound::Excluded(keys[keys.len() / 12 * 6].clone()))),
        KvCall::Write(WriteBatch { ops: deletes }),
    ];
    for (at, call) in calls.into_iter().enumerate() {
        let after = call.show();
        call_during_reads(&store, &mut map, call).await?;
        // Reading everything in every way would take too long while the store is at its largest.
        let observed = match at {
            0 => store.expect_many(WHY, &map, &keys[..keys.len() / 2]),
            1 => expect_scan(WHY, "", &store, &map, (&Span::ALL, usize::MAX, Direction::Backward)),
            _ => store.observe(WHY, &map, random),
        };
        observed.map_err(|violation| violation.with_note("after", &after))?;
        WHY.ok("flush()", store.0.flush())?;
        store = store.reopened(place, WHY).await?;
        let when = format!("after {after}, flush() and a reopen, ");
        expect_scan(WHY, &when, &store, &map, (&Span::ALL, usize::MAX, Direction::Forward))?;
    }
    Ok(())
}

async fn call_during_reads(store: &Store, map: &mut Map, call: KvCall) -> Checked {
    // Deleting a range need not be atomic.
    if matches!(call, KvCall::DeleteRange(_)) {
        return store.call(WHY, map, call);
    }
    let (before, Store(reader)) = (map.clone(), store.clone());
    call.apply(map);
    let keys = before.keys().chain(map.keys().filter(|key| !before.contains_key(*key)));
    let changes =
        keys.map(|key| Change { key: key.clone(), old: before.get(key).cloned(), new: map.get(key).cloned() });
    let changes = changes.filter(|change| change.old != change.new).collect();
    atomic::check(changes, move |key: &Bytes| reader.get(key), async { WHY.ok(&call.show(), call.run(&*store.0)) })
        .await
}

fn longer_keys_do_not_exist(store: &Store, len_max: usize) -> Checked {
    let why = Why("reads and deletes are not limited, so they can name a key that is too long to be stored");
    let (map, longer) = (&mut Map::new(), Bytes::from(vec![b'k'; len_max + 2]));
    store.call(why, map, KvCall::puts([(longer.slice(..len_max), "below".into()), ("l".into(), "above".into())]))?;
    store.call(why, map, KvCall::Write(WriteBatch { ops: vec![WriteOp::Delete(longer.clone())] }))?;
    expect_value(why, "", store, map, &longer)?;
    for span in
        [Span(Bound::Included(longer.clone()), Bound::Unbounded), Span(Bound::Unbounded, Bound::Excluded(longer))]
    {
        expect_scan(why, "", store, map, (&span, 2, Direction::Forward))?;
    }
    Ok(())
}

/// Trees split and rebalance their nodes differently for ascending, descending and random keys.
fn runs_of_keys_grow_between_others(store: &Store) -> Checked {
    let why = Why("logs, queues and counters add keys in order, each under its own prefix");
    let (map, random) = (&mut Map::new(), &mut Rng::with_seed(6));
    for first in (0..2_000_u16).step_by(50) {
        let mut batch = WriteBatch::new();
        for n in first..first + 50 {
            for (prefix, number) in (0_u16..).zip([n, n + random.u16(..40), !n, random.u16(..)]) {
                batch.put([prefix, number].map(u16::to_be_bytes).concat(), noise(random, 100));
            }
        }
        store.call(why, map, KvCall::Write(batch))?;
        let (bytes, found) = (100 * map.len() as u64, store.0.memory_bytes());
        let expected = format!("memory_bytes() covers about {bytes} bytes of values");
        why.holds(&expected, found.is_none_or(|found| found >= bytes / 4), found.show())?;
    }
    store.expect_many(why, map, &Vec::from_iter(map.keys().cloned()))?;
    store.observe(why, map, random)
}

/// A database may truncate its file only several flushes after the space became free.
fn a_store_that_shrinks_stays_intact(store: &Store, pairs: Map) -> Checked {
    let (why, map) = (Why("a store keeps running after most of its data has been deleted"), &mut Map::new());
    let deletes = KvCall::Write(WriteBatch { ops: pairs.keys().cloned().map(WriteOp::Delete).collect() });
    let small = (0..8).map(|n| KvCall::puts([("k".into(), vec![n].into())]));
    for call in [KvCall::puts(pairs), deletes].into_iter().chain(small) {
        store.call(why, map, call)?;
        store.call(why, map, KvCall::Flush)?;
        let mut probe = Probe::default();
        let scrubbed = store.0.scrub(&mut probe);
        probe.judge("scrub() while the store grows and shrinks", scrubbed)?;
    }
    expect_scan(why, "", store, map, (&Span::ALL, usize::MAX, Direction::Forward))
}

/// Whatever a deleted key leaves behind, such as a tombstone or an error in a counter, adds up.
fn a_small_store_outlasts_many_keys(store: &Store) -> Checked {
    let why = Why("locks, leases and queues keep adding and deleting keys, for as long as the node runs");
    let (map, random, mut keys) = (&mut Map::new(), &mut Rng::with_seed(3), VecDeque::new());
    for _ in 0..if is_quick() { 50 } else { 2_000 } {
        let mut batch = WriteBatch::new();
        keys.drain(..keys.len().saturating_sub(40)).for_each(|key: Bytes| batch.delete(key));
        for _ in 0..10 {
            let key = noise(random, 8);
            batch.put(key.clone(), noise(random, 100));
            keys.push_back(key);
        }
        store.call(why, map, KvCall::Write(batch))?;
        expect_scan(why, "", store, map, (&Span::inclusive(keys[0].clone(), keys[0].clone()), 1, Direction::Forward))?;
    }
    let (bytes, found) = (100 * keys.len() as u64, store.0.memory_bytes());
    let expected = format!("after many puts and deletes, memory_bytes() still covers about {bytes} bytes of values");
    why.holds(&expected, found.is_none_or(|found| found >= bytes / 4), found.show())?;
    store.observe(why, map, random)
}

/// The bounds are wide, because the figure is an estimate.
fn memory_follows_the_contents(store: &Store, pairs: Map) -> Checked {
    let why = Why("the node enforces its memory quota with this figure, and accepts writes again once it falls");
    let Some(empty) = store.0.memory_bytes() else { return Ok(()) };
    let mut shuffled = Vec::from_iter(pairs.clone());
    Rng::with_seed(5).shuffle(&mut shuffled);
    let (fill, map) = (KvCall::puts(shuffled), &mut Map::new());
    let mut calls = vec![fill.clone(); 6];
    calls.push(KvCall::Write(WriteBatch { ops: pairs.keys().cloned().map(WriteOp::Delete).collect() }));
    calls.extend([fill, KvCall::DeleteRange(Span::ALL)]);
    for method in Replace::ALL {
        calls.extend([KvCall::ReplaceAll(method, pairs.clone()), KvCall::ReplaceAll(method, Map::new())]);
    }
    for call in calls {
        let after = call.show();
        store.call(why, map, call)?;
        let (bytes, found) = (map.values().map(|value| value.len() as u64).sum::<u64>(), store.0.memory_bytes());
        let is_close = found.is_some_and(|found| (bytes / 4..=empty + 4 * bytes + (2 << 20)).contains(&found));
        why.holds(&format!("after {after}, memory_bytes() is roughly {bytes}"), is_close, found.show())?;
    }
    Ok(())
}
