//! Writes and compacts revisions with the keys of the built-in state machine, which random keys never resemble.

use std::collections::VecDeque;

use bytes::Bytes;
use d_engine_core::{Direction, WriteBatch};
use fastrand::Rng;

use super::{Store, expect_scan, expect_value};
use crate::kv_store_test::call::{KvCall, Map, Span};
use crate::model::data::{one_of, payload};
use crate::model::{Checked, is_quick};
use crate::suite::law::Why;

const WHY: Why = Why("a store may optimise for the keys of the history, but must still behave like an ordered map");

pub(super) fn check(store: &Store) -> Checked {
    let (map, random, mut kept) = (&mut Map::new(), &mut Rng::with_seed(4), VecDeque::new());
    for revision in 1..=if is_quick() { 30 } else { 300 } {
        // Sometimes, the previous revision is written again.
        let pairs = pairs_of(revision - u64::from(random.u8(..8) == 0), random);
        let mut batch = WriteBatch::new();
        kept.push_back(pairs.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>());
        pairs.into_iter().for_each(|(key, value)| batch.put(key, value));
        let removed = match random.u8(..16) {
            0 => random.choice(map.keys()).cloned().into_iter().collect(),
            1..4 => kept.drain(..kept.len().saturating_sub(20)).flatten().collect(),
            _ => Vec::new(),
        };
        removed.iter().for_each(|key| batch.delete(key.clone()));
        store.call(WHY, map, KvCall::Write(batch))?;

        let keys: Vec<_> = map.keys().cloned().chain(removed).collect();
        let mut ends = [one_of(random, &keys), one_of(random, &keys)];
        ends.sort();
        expect_value(WHY, "", store, map, &ends[0])?;
        let span = Span::inclusive(ends[0].clone(), ends[1].clone());
        let scan = (&span, random.usize(1..20), one_of(random, &[Direction::Forward, Direction::Backward]));
        expect_scan(WHY, "", store, map, scan)?;
        store.in_view(WHY, |view| expect_scan(WHY, "in a new view, ", view, map, scan))?;
        if revision % 10 == 0 {
            store.expect_many(WHY, map, &keys)?;
            store.observe(WHY, map, random)?;
        }
    }
    Ok(())
}

/// The earlier versions of some keys, followed by the list of those keys. A key may occur twice.
fn pairs_of(revision: u64, random: &mut Rng) -> Vec<(Bytes, Bytes)> {
    let (mut pairs, mut list, revision) = (Vec::new(), Vec::new(), revision.to_be_bytes());
    for _ in 0..random.u8(1..4) {
        let key = vec![one_of(random, b"\0ab\xff"); one_of(random, &[1, 1, 2, 2, 9, 200])];
        let escaped = key.split(|byte| *byte == 0).collect::<Vec<_>>().join(&[0, 0xff][..]);
        pairs.push(([&[2][..], &escaped, &[0, 1], &revision].concat().into(), payload(random)));
        list.extend((key.len() as u32).to_le_bytes().into_iter().chain(key));
    }
    pairs.push(([&[4][..], &revision].concat().into(), list.into()));
    pairs
}
