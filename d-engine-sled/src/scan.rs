//! A scan that reads one pair at a time.

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange, Result};

use crate::database::Database;
use crate::generation::Generation;

pub(crate) struct Scan {
    items: sled::Iter,
    direction: Direction,
    limit: usize,
    bytes_left: usize,
    pub(crate) found: Vec<(Bytes, Bytes)>,
}

impl Scan {
    pub(crate) fn new(
        generation: &Generation,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Self {
        let items = generation.data.range::<&[u8], _>((range.start, range.end));
        Self { items, direction, limit, bytes_left: bytes.max(1), found: Vec::new() }
    }

    /// Reads the next pair, and returns false if the scan is complete.
    pub(crate) fn advance(&mut self, generation: &Generation, database: &Database) -> Result<bool> {
        if self.found.len() >= self.limit || self.bytes_left == 0 {
            return Ok(false);
        }
        let item = if self.direction == Direction::Forward { self.items.next() } else { self.items.next_back() };
        let Some(item) = item else { return Ok(false) };
        let (key, stored) = item.map_err(|error| database.error("reading a range", error))?;
        let value = generation.decode(database, &stored)?;
        self.bytes_left = self.bytes_left.saturating_sub(key.len() + value.len());
        self.found.push((Bytes::copy_from_slice(&key), value));
        Ok(true)
    }
}
