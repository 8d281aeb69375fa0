//! Merges the pairs in the overflow area with those that are stored under their own keys.

use std::ops::ControlFlow;

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange, KvView, Result};

use super::area;
use crate::store::page::{Page, PageBudget, range_through};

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
        let range = area::exclude_from(range);
        if range.is_empty() || limit == 0 {
            return Ok(Vec::new());
        }
        let budget = PageBudget::new(limit, bytes);
        let direct = self.0.scan_within(range, budget.pairs, budget.bytes, direction)?;
        // Avoids joining large values that come after a full page.
        let covered = range_through(range, budget.last_if_full(&direct), direction);
        let mut split = Page::new(budget);
        area::walk(self.0, covered, direction, |key, value| {
            if split.push((key, value)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Page::union(direct, split.into_pairs(), budget, direction).map(Page::into_pairs)
    }
}
