//! Scans the rows together with a command's own writes, at a cost that does not grow with those writes.

use std::collections::BTreeMap;

use bytes::Bytes;
use d_engine_core::{Direction, Result};

use super::rows::{Rows, Writes, page_budget};
use crate::store::merge::{Merged, compare, directed, merge};
use crate::store::page::Page;

const PAGE_ROWS_MAX: usize = 1024;

/// The key ranges that the command has emptied, as far as its scans have crossed them: the end of each, by its start.
#[derive(Default)]
pub(super) struct Emptied(BTreeMap<Vec<u8>, Vec<u8>>);

impl Emptied {
    pub(super) fn note_put(&mut self, key: &Vec<u8>) {
        if let Some((_, end)) = self.0.range_mut::<Vec<u8>, _>(..=key).next_back().filter(|(_, end)| key < *end) {
            let end = std::mem::replace(end, key.clone());
            self.0.extend(Some((after(key), end)).filter(|(start, end)| start < end));
        }
    }

    pub(super) fn scan(
        &mut self,
        (rows, writes): (&dyn Rows, &Writes),
        (start, end): (Vec<u8>, Vec<u8>),
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let is_forward = direction == Direction::Forward;
        // The bounds on the near and the far side of a key.
        let sides = |key: &[u8]| if is_forward { (key.to_vec(), after(key)) } else { (after(key), key.to_vec()) };
        let precedes = |one: &[u8], other: &[u8]| compare(one, other, direction).is_lt();
        let (mut at, goal) = if is_forward { (start, end) } else { (end, start) };
        let mut found = Page::new(page_budget(limit));
        let mut empty_from = at.clone();
        let mut has_skipped = false;
        let mut page_rows = limit;
        while precedes(&at, &goal) {
            let stop = match self.next(&at, is_forward) {
                Some((near, far)) if !precedes(&at, near) => {
                    at = far.clone();
                    continue;
                }
                next => next.map(|(near, _)| near).filter(|near| precedes(near, &goal)).unwrap_or(&goal).clone(),
            };
            let page = rows.scan((&at).min(&stop), (&at).max(&stop), direction, page_rows)?;
            let border = page_budget(page_rows).last_if_full(&page).map_or(stop, |last| sides(last).1);
            let written = writes.range::<Vec<u8>, _>((&at).min(&border)..(&at).max(&border));
            for merged in merge(page.into_iter().map(Ok), directed(written, direction).map(Ok), direction) {
                let row = match merged? {
                    Merged::Stored(row) => Some(row),
                    Merged::Changed { key, change, .. } => {
                        change.clone().map(|value| (Bytes::copy_from_slice(key), value))
                    }
                };
                has_skipped |= row.is_none();
                let Some(row) = row else { continue };
                let (near, far) = sides(&row.0);
                if std::mem::take(&mut has_skipped) {
                    self.add(empty_from, near);
                }
                empty_from = far;
                if !found.push(row) {
                    return Ok(found.into_pairs());
                }
            }
            (at, page_rows) = (border, page_rows.saturating_mul(2).min(PAGE_ROWS_MAX));
        }
        if has_skipped {
            self.add(empty_from, goal);
        }
        Ok(found.into_pairs())
    }

    /// Returns the near and the far bound of the first range that extends beyond `at`.
    fn next(&self, at: &Vec<u8>, is_forward: bool) -> Option<(&Vec<u8>, &Vec<u8>)> {
        let below = self.0.range::<Vec<u8>, _>(..at).next_back();
        match is_forward {
            true => below.into_iter().chain(self.0.range::<Vec<u8>, _>(at..)).find(|(_, end)| at < *end),
            false => below.map(|(start, end)| (end, start)),
        }
    }

    /// Adds the range between two bounds, and merges it with those that it touches.
    fn add(&mut self, one: Vec<u8>, other: Vec<u8>) {
        let (mut start, mut end) = if one < other { (one, other) } else { (other, one) };
        while let Some((low, high)) =
            self.0.range::<Vec<u8>, _>(..=&end).next_back().filter(|(_, high)| **high >= start)
        {
            let (low, high) = (low.clone(), high.clone());
            self.0.remove(&low);
            (start, end) = (start.min(low), end.max(high));
        }
        self.0.insert(start, end);
    }
}

fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::app::context::split_mix;

    /// Counts the scans, and the rows that they return.
    struct Stored(BTreeMap<Vec<u8>, Bytes>, Cell<usize>);

    impl Rows for Stored {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
            Ok(self.0.get(key).cloned())
        }

        fn scan(&self, start: &[u8], end: &[u8], direction: Direction, limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
            let rows =
                self.0.range(start.to_vec()..end.to_vec()).map(|(key, value)| (key.clone().into(), value.clone()));
            let rows: Vec<_> = if direction == Direction::Forward {
                rows.take(limit).collect()
            } else {
                rows.rev().take(limit).collect()
            };
            self.1.set(self.1.get() + 1 + rows.len());
            Ok(rows)
        }
    }

    #[test]
    fn each_pop_costs_the_same_also_behind_a_row_that_stays() {
        for (direction, limit) in [(Direction::Forward, 1), (Direction::Backward, 1), (Direction::Forward, 2)] {
            let rows = Stored((0..=15_000_u16).map(|it| (it.to_be_bytes().into(), Bytes::new())).collect(), 0.into());
            let (mut emptied, mut writes) = (Emptied::default(), Writes::new());
            for _ in 0..15_000 {
                let found = emptied.scan((&rows, &writes), (vec![], vec![255]), direction, limit).unwrap();
                assert!(writes.insert(found[limit - 1].0.to_vec(), None).is_none() && rows.1.take() <= 10);
            }
        }
    }

    #[test]
    fn scans_between_writes_match_a_model() {
        for seed in 0..200 {
            let mut state = seed;
            let mut random = |below: u64| (split_mix(&mut state) % below) as u8;
            let rows = Stored((0..12).map(|_| (vec![random(16)], Bytes::new())).collect(), 0.into());
            let (mut model, mut emptied, mut writes) =
                (Stored(rows.0.clone(), 0.into()), Emptied::default(), Writes::new());
            for step in 0..100 {
                let (key, value) = (
                    [random(16), 0][..=usize::from(random(2))].to_vec(),
                    (random(4) == 0).then(|| Bytes::from(vec![step])),
                );
                model.0.remove(&key);
                if let Some(value) = &value {
                    emptied.note_put(&key);
                    model.0.insert(key.clone(), value.clone());
                }
                writes.insert(key, value);
                let (start, end, limit) = (vec![random(8)], vec![8 + random(9)], usize::from(1 + random(5)));
                let direction = [Direction::Forward, Direction::Backward][usize::from(random(2))];
                let expected = model.scan(&start, &end, direction, limit).unwrap();
                assert_eq!(
                    emptied.scan((&rows, &writes), (start, end), direction, limit).unwrap(),
                    expected,
                    "seed {seed}"
                );
            }
        }
    }
}
