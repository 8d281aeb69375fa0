//! One page of a scan, limited in pairs and in bytes.
//!
//! A page that is not full means that the range has ended. The pair that reaches the limit on bytes is therefore included.

use std::ops::Bound;

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange, Result};

use crate::store::merge::{Merged, merge};

/// Collects pairs until its budget is spent.
pub(crate) struct Page {
    pairs: Vec<(Bytes, Bytes)>,
    left: PageBudget,
}

impl Page {
    pub(crate) fn new(budget: PageBudget) -> Self {
        Self { pairs: Vec::new(), left: budget }
    }

    /// Combines the first pages of two sources that have no key in common. Both must have been read with `budget`: the result
    /// is then full no later than either of them, so it skips no pair.
    pub(crate) fn union(
        one: Vec<(Bytes, Bytes)>,
        other: Vec<(Bytes, Bytes)>,
        budget: PageBudget,
        direction: Direction,
    ) -> Result<Self> {
        let mut page = Self::new(budget);
        for merged in merge(one.into_iter().map(Ok), other.into_iter().map(Ok), direction) {
            let (Merged::Stored((key, value)) | Merged::Changed { key, change: value, .. }) = merged?;
            if !page.push((key, value)) {
                break;
            }
        }
        Ok(page)
    }

    /// Adds a pair, and returns whether there is room for another.
    pub(crate) fn push(&mut self, pair: (Bytes, Bytes)) -> bool {
        self.left.spend(&pair);
        self.pairs.push(pair);
        !self.is_full()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.left.is_spent()
    }

    pub(crate) fn left(&self) -> PageBudget {
        self.left
    }

    pub(crate) fn pairs(&self) -> &[(Bytes, Bytes)] {
        &self.pairs
    }

    pub(crate) fn into_pairs(self) -> Vec<(Bytes, Bytes)> {
        self.pairs
    }
}

/// How many pairs a page may hold, and how many bytes of keys and values.
#[derive(Clone, Copy)]
pub(crate) struct PageBudget {
    pub(crate) pairs: usize,
    pub(crate) bytes: usize,
}

impl PageBudget {
    /// Even 0 bytes allow one pair, so that a scan makes progress.
    pub(crate) fn new(pairs: usize, bytes: usize) -> Self {
        Self { pairs, bytes: bytes.max(1) }
    }

    /// The last key of a page that was read with this budget, if the page is full and more pairs may follow.
    pub(crate) fn last_if_full(mut self, page: &[(Bytes, Bytes)]) -> Option<&Bytes> {
        page.iter().for_each(|pair| self.spend(pair));
        page.last().filter(|_| self.is_spent()).map(|(key, _)| key)
    }

    fn spend(&mut self, (key, value): &(Bytes, Bytes)) {
        self.pairs = self.pairs.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(key.len() + value.len());
    }

    fn is_spent(self) -> bool {
        self.pairs == 0 || self.bytes == 0
    }
}

/// The part of `range` that a scan visits after `last`. Without a key, it is the whole range.
pub(crate) fn range_after<'a>(range: KeyRange<'a>, last: Option<&'a Bytes>, direction: Direction) -> KeyRange<'a> {
    last.map_or(range, |last| direction.range_after(range, last))
}

/// The part of `range` that a scan visits up to and including `last`. Without a key, it is the whole range.
pub(crate) fn range_through<'a>(range: KeyRange<'a>, last: Option<&'a Bytes>, direction: Direction) -> KeyRange<'a> {
    match (last, direction) {
        (None, _) => range,
        (Some(last), Direction::Forward) => KeyRange { end: Bound::Included(last), ..range },
        (Some(last), Direction::Backward) => KeyRange { start: Bound::Included(last), ..range },
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::*;
    use crate::store::merge::directed;

    /// The model: the shortest run of pairs in the range that reaches a limit.
    fn first_page(pairs: &[(Bytes, Bytes)], range: KeyRange<'_>, limit: usize, bytes: usize) -> Vec<(Bytes, Bytes)> {
        let mut page: Vec<_> = pairs.iter().filter(|(key, _)| range.contains(key)).take(limit).cloned().collect();
        let size = |len: usize| page[..len].iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        let len = (1..=page.len()).find(|len| size(*len) >= bytes).unwrap_or(limit);
        page.truncate(len);
        page
    }

    proptest! {
        #[test]
        fn the_pages_of_two_sources_match_a_model(
            contents in btree_map(any::<u8>(), (0..2_usize, 0..9_usize), 0..24),
            limit in 1..8_usize,
            bytes in 0..40_usize,
            is_forward in any::<bool>(),
        ) {
            let direction = if is_forward { Direction::Forward } else { Direction::Backward };
            let mut all = Vec::new();
            let mut sources = [Vec::new(), Vec::new()];
            for (key, (source, len)) in directed(contents.into_iter(), direction) {
                let pair = (Bytes::from(vec![key]), Bytes::from(vec![key; len]));
                all.push(pair.clone());
                sources[source].push(pair);
            }
            let budget = PageBudget::new(limit, bytes);
            let mut found = Vec::new();
            let mut last: Option<Bytes> = None;
            loop {
                let rest = range_after(KeyRange::ALL, last.as_ref(), direction);
                let one = first_page(&sources[0], rest, limit, bytes);
                let covered = range_through(rest, budget.last_if_full(&one), direction);
                let other = first_page(&sources[1], covered, limit, bytes);
                let page = Page::union(one, other, budget, direction).unwrap().into_pairs();
                prop_assert_eq!(&page, &first_page(&all[found.len()..], KeyRange::ALL, limit, bytes));
                last = budget.last_if_full(&page).cloned();
                found.extend(page);
                if last.is_none() {
                    break;
                }
            }
            prop_assert_eq!(found, all);
        }
    }
}
