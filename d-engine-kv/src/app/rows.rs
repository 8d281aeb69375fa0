//! What a command reads: the stored rows, and its own writes.

use std::collections::BTreeMap;

use bytes::Bytes;
use d_engine_core::{Direction, Result};

pub(super) type Writes = BTreeMap<Vec<u8>, Option<Bytes>>;

/// The values that a view reads, by full key.
pub(super) trait Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>>;
    fn scan(&self, start: &[u8], end: &[u8], direction: Direction, limit: usize) -> Result<Vec<(Bytes, Bytes)>>;

    /// Whether nobody waits for the request any more.
    fn is_abandoned(&self) -> bool {
        false
    }
}
