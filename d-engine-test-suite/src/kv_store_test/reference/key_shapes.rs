//! Scans keys of the shapes that applications use, with enough of each shape to fill many pages.

use std::ops::Bound;

use bytes::Bytes;
use d_engine_core::{Direction, WriteBatch, WriteOp};
use fastrand::Rng;

use super::{Store, expect_scan};
use crate::kv_store_test::call::{KvCall, Map, Span};
use crate::model::data::neighbour;
use crate::model::{Checked, Checking, Place, is_quick};
use crate::suite::law::{Why, held, unwinding};

const WHY: Why =
    Why("a transaction scans on every replica, so keys that break a scan between two pages stop the whole cluster");

pub(crate) fn check(place: &dyn Place<Store>) -> Checking<'_> {
    Box::pin(async move {
        for (shape, keys) in shapes() {
            let store = place.open_empty(WHY).await?;
            let scanned = unwinding(async { fill_and_thin_out(&store, &keys) }).await.and_then(|result| result);
            scanned.map_err(|violation| violation.with_note("keys", shape))?;
        }
        held()
    })
}

fn shapes() -> [(&'static str, Vec<Bytes>); 5] {
    let groups = if is_quick() { 18 } else { 90 };
    // Each group has 41 numbers, so that page boundaries fall on a different number in each.
    let numbers = |prefix: &[u8], middle: fn(u8) -> u64| -> Vec<Bytes> {
        let key = |group, offset| [prefix, &[group], &middle(group).wrapping_add_signed(offset).to_be_bytes()].concat();
        (0..groups).flat_map(|group| (-20..=20).map(move |offset| key(group, offset).into())).collect()
    };
    let mut runs = Vec::new();
    for len in 0..3 * usize::from(groups) {
        for first in [0, 1, 0xfe, 0xff] {
            for (run, last) in [(0, 0), (0, 1), (0xff, 0xfe), (0xff, 0xff)] {
                runs.push([vec![first], vec![run; len], vec![last]].concat().into());
            }
        }
    }
    [
        ("signed integers around zero, with the sign bit flipped", numbers(b"score/", |_| 1 << 63)),
        ("signed integers around zero, in two's complement", numbers(b"", |_| 0)),
        ("unsigned integers around the powers of 256", numbers(b"id/", |group| 256 << (group % 7 * 8))),
        ("integers after a long shared prefix", numbers(&[b'p'; 300], |_| 1 << 63)),
        ("runs of 0x00 and 0xff", runs),
    ]
}

/// Deletions leave empty pages, and page boundaries that no key matches.
fn fill_and_thin_out(store: &Store, keys: &[Bytes]) -> Checked {
    let map = &mut Map::new();
    let random = &mut Rng::with_seed(1);
    store.call(WHY, map, KvCall::puts(keys.iter().map(|key| (key.clone(), vec![random.u8(..); 100].into()))))?;
    store.call(WHY, map, KvCall::Flush)?;
    expect_scans(store, map, keys, random)?;
    let deleted = map.keys().enumerate().filter(|(at, _)| at % 200 >= 120 || random.bool());
    let ops = deleted.map(|(_, key)| WriteOp::Delete(key.clone())).collect();
    store.call(WHY, map, KvCall::Write(WriteBatch { ops }))?;
    expect_scans(store, map, keys, random)
}

fn expect_scans(store: &Store, map: &Map, keys: &[Bytes], random: &mut Rng) -> Checked {
    let mut scans = vec![(Span::ALL, usize::MAX), (Span::ALL, 1)];
    for limit in [1, 2, 50].repeat(if is_quick() { 2 } else { 10 }) {
        let [one, other] = [(); 2].map(|()| &keys[random.usize(..keys.len())]);
        let mut ends = [one.clone(), neighbour(random, other)];
        ends.sort();
        let [start, end] = ends.map(|key| if random.bool() { Bound::Included(key) } else { Bound::Excluded(key) });
        scans.push((Span(start, end), limit));
    }
    for (span, limit) in &scans {
        for direction in [Direction::Forward, Direction::Backward] {
            let scan = (span, *limit, direction);
            expect_scan(WHY, "", store, map, scan)?;
            store.in_view(WHY, |view| expect_scan(WHY, "in a view, ", view, map, scan))?;
        }
    }
    Ok(())
}
