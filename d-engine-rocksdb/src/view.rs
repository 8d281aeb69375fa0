//! Reads of a database at one point in time.

use std::sync::Mutex;

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_core::{Direction, KeyRange, KvView, Result};
use rocksdb::{DB, DBRawIterator, ErrorKind, Snapshot};

use crate::error::Failures;
use crate::gaps::{Edge, Gaps, Span, span_of};
use crate::options::bounded;

/// A longer run of deleted keys becomes a gap. Stepping over this many costs about as much as a few seeks.
const SKIPPED_MAX: u64 = 64;
const DOING: &str = "reading a range";

pub(crate) struct View<'a> {
    snapshot: Snapshot<'a>,
    gaps: &'a Mutex<Gaps>,
    failures: &'a Failures,
}

/// The pairs that a scan has found, and what it may still add.
struct Page {
    pairs: Vec<(Bytes, Bytes)>,
    limit: usize,
    bytes_left: usize,
}

impl Page {
    fn is_full(&self) -> bool {
        self.pairs.len() == self.limit || self.bytes_left == 0
    }
}

impl KvView for View<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let found = self.failures.read("reading a key", self.snapshot.get_pinned(key))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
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
        let (whole, sequence) = (span_of(range), self.snapshot.sequence_number());
        let (mut rest, mut page) = (whole.clone(), Page { pairs: Vec::new(), limit, bytes_left: bytes.max(1) });
        while !rest.is_empty() && !page.is_full() {
            let (part, before) = (lock(self.gaps).next_part(&mut rest, direction, sequence), page.pairs.len());
            self.read(part.clone(), direction, &mut page)?;
            // Joins the gaps on either side, which would otherwise cost a seek each.
            if page.pairs.len() == before && part.start != whole.start && part.end != whole.end {
                lock(self.gaps).add(part, sequence);
            }
        }
        Ok(page.pairs)
    }
}

impl<'a> View<'a> {
    pub(crate) fn of(db: &'a DB, gaps: &'a Mutex<Gaps>, failures: &'a Failures) -> Self {
        Self { snapshot: db.snapshot(), gaps, failures }
    }

    /// Adds the pairs in `span` until the page is full.
    fn read(&self, mut span: Span, direction: Direction, page: &mut Page) -> Result<()> {
        let mut is_after_gap = false;
        while !span.is_empty() {
            let (mut found, before) = (self.seek(&span, direction, SKIPPED_MAX), page.pairs.len());
            // The versions of a single key can exceed the limit too.
            if is_after_gap && !found.valid() {
                found = self.seek(&span, direction, 0);
            }
            while let Some((key, value)) = found.item() {
                page.pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                page.bytes_left = page.bytes_left.saturating_sub(key.len() + value.len());
                match direction {
                    _ if page.is_full() => return Ok(()),
                    Direction::Forward => found.next(),
                    Direction::Backward => found.prev(),
                }
            }
            match found.status() {
                Err(error) if error.kind() == ErrorKind::Incomplete => {}
                // Only the status distinguishes damage from the end of the span.
                status => return self.failures.read(DOING, status),
            }
            match (page.pairs[before..].last(), direction) {
                (Some((last, _)), Direction::Forward) => span.start = Edge::after(last),
                (Some((last, _)), Direction::Backward) => span.end = Edge::Before(last.to_vec()),
                (None, _) => {}
            }
            (span, is_after_gap) = (self.cross_gap(span, direction)?, true);
        }
        Ok(())
    }

    /// Records the gap before the first key of `span`, and returns the rest of the span.
    fn cross_gap(&self, span: Span, direction: Direction) -> Result<Span> {
        if span.is_empty() {
            return Ok(span);
        }
        let found = self.seek(&span, direction, 0);
        self.failures.read(DOING, found.status())?;
        let (gap, rest) = match (found.key(), direction) {
            (Some(key), Direction::Forward) => {
                (span.start..Edge::Before(key.to_vec()), Edge::Before(key.to_vec())..span.end)
            }
            (Some(key), Direction::Backward) => (Edge::after(key)..span.end, span.start..Edge::after(key)),
            (None, _) => (span, Edge::End..Edge::End),
        };
        lock(self.gaps).add(gap, self.snapshot.sequence_number());
        Ok(rest)
    }

    /// Positions an iterator at the first key of a span that is not empty. A `skipped_max` of 0 means no limit.
    fn seek(&self, span: &Span, direction: Direction, skipped_max: u64) -> DBRawIterator<'_> {
        let mut options = bounded(span.start.key().cloned(), span.end.key().cloned());
        options.set_max_skippable_internal_keys(skipped_max);
        let mut found = self.snapshot.raw_iterator_opt(options);
        match direction {
            Direction::Forward => found.seek_to_first(),
            Direction::Backward => found.seek_to_last(),
        }
        found
    }
}

#[cfg(test)]
mod tests;
