//! Reads a range in descending order, using only forward scans.
//!
//! sled's `next_back` guesses a key of the previous page by appending four `0xff` bytes. If that page begins after the guess, sled
//! loops, and then panics with the whole tree as its message. Page boundaries outlive their keys, so no check of the keys rules that out.
//!
//! Instead, the range is split until its last part is short enough to be read forward and reversed. Each split is at the first bit in
//! which the keys differ, so reaching the last key takes a logarithmic number of steps unless the keys are very skewed.

use std::ops::Bound;
use std::task::Poll;

use d_engine_core::KeyRange;
use sled::{IVec, Tree};

/// A part with more pairs is split.
const PART_PAIRS_MAX: usize = 32;

pub(crate) struct Descending {
    /// The starts of the unread parts, in ascending order. Each part ends where the next one starts.
    starts: Vec<Bound<IVec>>,
    /// The end of the last unread part.
    end: Bound<IVec>,
    /// The remaining pairs of the current part, in ascending order.
    part: Vec<(IVec, IVec)>,
}

impl Descending {
    pub(crate) fn new(range: KeyRange<'_>) -> Self {
        Self { starts: vec![range.start.map(IVec::from)], end: range.end.map(IVec::from), part: Vec::new() }
    }

    /// Returns the next pair, or `Pending` after one step of the search for it, so that the caller can let writes in.
    pub(crate) fn step(&mut self, tree: &Tree) -> sled::Result<Poll<Option<(IVec, IVec)>>> {
        let Some(start) = self.starts.last().filter(|_| self.part.is_empty()) else {
            return Ok(Poll::Ready(self.part.pop()));
        };
        let pairs = tree.range((start.clone(), self.end.clone())).take(PART_PAIRS_MAX + 1);
        let pairs = pairs.collect::<sled::Result<Vec<_>>>()?;
        if let Some((excess, _)) = pairs.get(PART_PAIRS_MAX) {
            let middle = self.middle(tree, excess)?;
            self.starts.push(Bound::Included(excess.clone()));
            self.starts.extend(middle.map(Bound::Included));
        } else {
            self.part = pairs;
            // Only the first part can start with another kind of bound, and it is read last.
            if let Some(Bound::Included(start)) = self.starts.pop() {
                self.end = Bound::Excluded(start);
            }
        }
        Ok(Poll::Pending)
    }

    /// Of the unread keys after `first` that share the fewest leading bits with it, returns the lowest. Returns `None` if they all
    /// begin with `first`.
    fn middle(&self, tree: &Tree, first: &[u8]) -> sled::Result<Option<IVec>> {
        let mut bits = 0..8 * first.len();
        let mut middle = None;
        while !bits.is_empty() {
            let bit = bits.start.midpoint(bits.end);
            let start = after_prefix(first, bit).map(Bound::Included);
            match start.and_then(|start| tree.range((start, self.end.clone())).next()).transpose()? {
                Some((key, _)) => {
                    middle = Some(key);
                    bits.end = bit;
                }
                None => bits.start = bit + 1,
            }
        }
        Ok(middle)
    }
}

/// Returns the lowest key after all those that match `key` up to and including `bit`, if there is one.
fn after_prefix(key: &[u8], bit: usize) -> Option<IVec> {
    let mut prefix = key[..=bit / 8].to_vec();
    prefix[bit / 8] |= 0x7f >> (bit % 8);
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    prefix[last] += 1;
    Some(prefix[..=last].into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_key_takes_few_steps_and_all_keys_a_linear_number() {
        const KEYS: usize = 8_000;
        let db = sled::Config::new().temporary(true).open().unwrap();
        let key = |number: usize| [&[b'p'; 300][..], &((1 << 63) - 100 + number as u64).to_be_bytes()].concat();
        for number in 0..KEYS {
            db.insert(key(number), "").unwrap();
        }
        let mut pairs = Descending::new(KeyRange::ALL);
        let mut searches = 0;
        for (returned, expected) in (0..KEYS).rev().map(key).map(Some).chain([None]).enumerate() {
            let found = loop {
                match pairs.step(&db).unwrap() {
                    Poll::Ready(pair) => break pair,
                    Poll::Pending => searches += 1,
                }
            };
            assert_eq!(found.map(|(key, _)| key.to_vec()), expected);
            assert!(searches <= 20 + returned / 4, "{searches} steps for {returned} keys");
        }
    }
}
