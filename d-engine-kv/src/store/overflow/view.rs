//! Merges the pairs in the overflow area with those that are stored under their own keys.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange, KvView, Result};

use super::area;

pub(crate) struct MergedView<'a>(pub(crate) &'a dyn KvView);

impl KvView for MergedView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.get(key)?.map_or_else(|| area::get(self.0, key), |value| Ok(Some(value)))
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.scan_within(range, limit, usize::MAX, direction)
    }

    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let mut range = area::exclude_from(range);
        if range.is_empty() || limit == 0 {
            return Ok(Vec::new());
        }
        let page = || Page { pairs: Vec::new(), limit, bytes_left: bytes };
        let (mut direct, mut split, mut merged) = (page(), page(), page());
        let is_full = direct.extend(self.0.scan_within(range, limit, bytes, direction)?).is_break();
        // Avoids joining large values that come after a full page.
        match (direct.pairs.last().filter(|_| is_full), direction) {
            (Some((last, _)), Direction::Forward) => range.end = Bound::Included(last),
            (Some((last, _)), Direction::Backward) => range.start = Bound::Included(last),
            (None, _) => {}
        }
        area::walk(self.0, range, direction, |key, value| split.extend([(key, value)]))?;
        let mut pairs = direct.pairs;
        pairs.extend(split.pairs);
        pairs.sort_by(|(a, _), (b, _)| if direction == Direction::Forward { a.cmp(b) } else { b.cmp(a) });
        // The merged page is full no later than either source, so it skips no pair.
        let _ = merged.extend(pairs);
        Ok(merged.pairs)
    }
}

struct Page {
    pairs: Vec<(Bytes, Bytes)>,
    limit: usize,
    bytes_left: usize,
}

impl Page {
    /// Adds pairs, and breaks once the page is full.
    fn extend(&mut self, pairs: impl IntoIterator<Item = (Bytes, Bytes)>) -> ControlFlow<()> {
        for (key, value) in pairs {
            self.bytes_left = self.bytes_left.saturating_sub(key.len() + value.len());
            self.pairs.push((key, value));
            if self.pairs.len() == self.limit || self.bytes_left == 0 {
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }
}
