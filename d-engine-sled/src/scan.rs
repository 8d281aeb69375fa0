//! A scan that reads one pair at a time, and merges the long keys with the others.

use std::task::Poll;

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange, Result};

use crate::cursor::{Cursor, Step};
use crate::database::Database;
use crate::generation::Generation;
use crate::long_keys::Walk;

pub(crate) struct Scan {
    whole: Cursor,
    next_whole: Step,
    long: Walk,
    next_long: Step,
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
        Self {
            whole: Cursor::new(&generation.data, range, direction),
            next_whole: Poll::Pending,
            long: Walk::new(&generation.long_keys, range, direction),
            next_long: Poll::Pending,
            direction,
            limit,
            bytes_left: bytes.max(1),
            found: Vec::new(),
        }
    }

    /// Reads the next pair, or gets closer to it. Returns false if the scan is complete.
    pub(crate) fn advance(&mut self, generation: &Generation, database: &Database) -> Result<bool> {
        if self.found.len() >= self.limit || self.bytes_left == 0 {
            return Ok(false);
        }
        let item = self.step(generation, database)?;
        let Poll::Ready(Some((key, stored))) = item else { return Ok(item.is_pending()) };
        let value = generation.decode(database, &stored)?;
        self.bytes_left = self.bytes_left.saturating_sub(key.len() + value.len());
        self.found.push((Bytes::copy_from_slice(&key), value));
        Ok(true)
    }

    fn step(&mut self, generation: &Generation, database: &Database) -> Result<Step> {
        if self.next_whole.is_pending() {
            self.next_whole = self.whole.step(&generation.data, database)?;
        }
        if self.next_long.is_pending() {
            self.next_long = self.long.step(&generation.long_keys, database)?;
        }
        let (Poll::Ready(whole), Poll::Ready(long)) = (&self.next_whole, &self.next_long) else {
            return Ok(Poll::Pending);
        };
        let is_long_first = match (whole, long) {
            (Some((whole, _)), Some((long, _))) => (long < whole) == (self.direction == Direction::Forward),
            (_, long) => long.is_some(),
        };
        let first = if is_long_first { &mut self.next_long } else { &mut self.next_whole };
        Ok(std::mem::replace(first, Poll::Pending))
    }
}
