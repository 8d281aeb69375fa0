//! The reference model of a key-value store: compares every kind of read with an ordered map.

pub(super) mod checkpoints;
pub(super) mod histories;
pub(super) mod key_shapes;
pub(super) mod races;
pub(super) mod reclaim;
mod revisions;
pub(super) mod sizes;

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange, KvStore, KvView, Result};
use fastrand::Rng;

use super::call::{KvCall, Map, Span};
use crate::model::data::{SPECIAL, neighbour, one_of};
use crate::model::{Checked, Place};
use crate::suite::law::Why;
use crate::suite::show::Show;

#[derive(Clone)]
pub(crate) struct Store(pub(super) Arc<dyn KvStore>);

impl Store {
    async fn reopened(self, place: &dyn Place<Self>, why: Why) -> Checked<Self> {
        if self.0.is_volatile() {
            return Ok(self);
        }
        drop(self);
        place.reopen(why).await
    }

    /// Makes a call on the store and on the model.
    fn call(&self, why: Why, map: &mut Map, call: KvCall) -> Checked {
        call.apply(map);
        why.ok(&call.show(), call.run(&*self.0))
    }

    /// Returns `None` if the store has no views.
    fn in_view<T>(&self, why: Why, mut check: impl FnMut(&dyn KvView) -> Checked<T>) -> Checked<Option<T>> {
        let mut results = Vec::new();
        let viewed = self.0.with_view(&mut |view| {
            results.push(check(view));
            Ok(())
        });
        let has_views = why.ok("with_view()", viewed)?;
        why.equal(
            &format!("when with_view() returns {has_views}, the number of callbacks"),
            results.len(),
            has_views.into(),
        )?;
        results.pop().transpose()
    }

    fn observe(&self, why: Why, map: &Map, random: &mut Rng) -> Checked {
        observe(why, "", self, map, random)?;
        self.expect_many(why, map, &(0..random.usize(..12)).map(|_| some_key(map, random)).collect::<Vec<_>>())?;
        self.in_view(why, |view| observe(why, "in a new view, ", view, map, random)).map(drop)
    }

    fn expect_many(&self, why: Why, map: &Map, keys: &[Bytes]) -> Checked {
        let doing = format!("get_many({} keys)", keys.len());
        why.equal(
            &doing,
            why.ok(&doing, self.0.get_many(keys))?,
            keys.iter().map(|key| map.get(key).cloned()).collect(),
        )
    }
}

impl KvView for Store {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.get(key)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.0.scan(range, limit, direction)
    }

    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.0.scan_within(range, limit, bytes, direction)
    }
}

/// Compares all contents, and some keys and ranges.
fn observe(why: Why, place: &str, view: &dyn KvView, map: &Map, random: &mut Rng) -> Checked {
    for direction in [Direction::Forward, Direction::Backward] {
        for _ in 0..4 {
            expect_value(why, place, view, map, &some_key(map, random))?;
        }
        for limit in [random.usize(..4), one_of(random, &[7, 64, map.len(), 1 << 32, usize::MAX])] {
            expect_scan(why, place, view, map, (&some_span(map, random), limit, direction))?;
        }
    }
    let direction = one_of(random, &[Direction::Forward, Direction::Backward]);
    expect_scan(why, place, view, map, (&Span::ALL, usize::MAX, direction))
}

fn expect_value(why: Why, place: &str, view: &dyn KvView, map: &Map, key: &Bytes) -> Checked {
    let found = view.get(key);
    if found.as_ref().is_ok_and(|found| found.as_ref() == map.get(key)) {
        return Ok(());
    }
    let doing = format!("{place}get({})", key.show());
    why.equal(&doing, why.ok(&doing, found)?.as_ref(), map.get(key))
}

fn expect_scan(why: Why, place: &str, view: &dyn KvView, map: &Map, scan: (&Span, usize, Direction)) -> Checked {
    let (range, limit, direction) = (scan.0.range(), scan.1, scan.2);
    let mut expected: Vec<_> = match range.is_empty() {
        true => Vec::new(),
        false => map.range::<[u8], _>((range.start, range.end)).collect(),
    };
    let (count, shown) = (expected.len() as u64, range.show());
    let mut visited = Vec::new();
    let is_visited = view.visit_pairs(range, &mut |key, value| {
        visited.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
    });
    let visited = visited.iter().map(|(key, value)| (key, value)).collect();
    why.equal(
        &format!("{place}visit_pairs({shown})"),
        visited,
        if is_visited { expected.clone() } else { Vec::new() },
    )?;
    if direction == Direction::Backward {
        expected.reverse();
    }
    expected.truncate(limit);
    let doing = format!("{place}scan({shown}, {}, {direction:?})", limit.show());
    let found = why.ok(&doing, view.scan(range, limit, direction))?;
    why.equal(&doing, found.iter().map(|(key, value)| (key, value)).collect(), expected)?;
    if limit < usize::MAX {
        let size = |pairs: &[(Bytes, Bytes)]| pairs.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        let bytes = size(&found) / 2 + 1;
        let doing = format!("{place}scan_within({shown}, {limit}, {bytes}, {direction:?})");
        let part = why.ok(&doing, view.scan_within(range, limit, bytes, direction))?;
        let len = if size(&part) >= bytes { part.len().min(found.len()) } else { found.len() };
        why.equal(&doing, &part[..], &found[..len])?;
    }
    why.equal(&format!("{place}count_keys({shown})"), view.count_keys(range).unwrap_or(count), count)
}

/// A stored key, a key next to one, or a new key. Some new keys share a long prefix.
fn some_key(map: &Map, random: &mut Rng) -> Bytes {
    let mut key = vec![one_of(random, b"\0p\xff"); one_of(random, &[0, 0, 0, 0, 0, 0, 7, 8, 16, 32, 260])];
    key.extend((0..random.usize(1..3)).map(|_| one_of(random, SPECIAL)));
    let stored = map.range::<[u8], _>((Bound::Included(&key[..]), Bound::Unbounded)).take(random.usize(1..9)).last();
    match (random.u8(..5), stored.or(map.first_key_value())) {
        (0 | 1, Some((stored, _))) => stored.clone(),
        (2, Some((stored, _))) => neighbour(random, stored),
        _ => key.into(),
    }
}

/// Some ranges are inverted, hold a single key, or have an empty bound.
fn some_span(map: &Map, random: &mut Rng) -> Span {
    let mut keys = [some_key(map, random), some_key(map, random)];
    match random.usize(..12) {
        at @ 0..2 => keys[at] = Bytes::new(),
        2 => keys[1] = keys[0].clone(),
        3 => {}
        _ => keys.sort(),
    }
    let [start, end] = keys.map(|key| match random.u8(..5) {
        0 => Bound::Unbounded,
        1 | 2 => Bound::Included(key),
        _ => Bound::Excluded(key),
    });
    Span(start, end)
}
