//! A scan that reads one pair at a time.

use std::task::Poll;

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange, Result};

use crate::database::Database;
use crate::descending::Descending;
use crate::generation::Generation;

pub(crate) struct Scan {
    items: Items,
    limit: usize,
    bytes_left: usize,
    pub(crate) found: Vec<(Bytes, Bytes)>,
}

enum Items {
    Ascending(Box<sled::Iter>),
    Descending(Descending),
}

impl Scan {
    pub(crate) fn new(
        generation: &Generation,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Self {
        let items = match direction {
            Direction::Forward => Items::Ascending(generation.data.range::<&[u8], _>((range.start, range.end)).into()),
            Direction::Backward => Items::Descending(Descending::new(range)),
        };
        Self { items, limit, bytes_left: bytes.max(1), found: Vec::new() }
    }

    /// Reads the next pair, or gets closer to it. Returns false if the scan is complete.
    pub(crate) fn advance(&mut self, generation: &Generation, database: &Database) -> Result<bool> {
        if self.found.len() >= self.limit || self.bytes_left == 0 {
            return Ok(false);
        }
        let item = match &mut self.items {
            Items::Ascending(items) => items.next().transpose().map(Poll::Ready),
            Items::Descending(items) => items.step(&generation.data),
        };
        let item = item.map_err(|error| database.error("reading a range", error))?;
        let Poll::Ready(Some((key, stored))) = item else { return Ok(item.is_pending()) };
        let value = generation.decode(database, &stored)?;
        self.bytes_left = self.bytes_left.saturating_sub(key.len() + value.len());
        self.found.push((Bytes::copy_from_slice(&key), value));
        Ok(true)
    }
}
