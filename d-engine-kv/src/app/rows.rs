//! What a command reads: the stored rows, and its own writes.

use std::collections::BTreeMap;

use bytes::Bytes;
use d_engine_core::{Direction, Error, Result};

use crate::format::stub::ValueRef;
use crate::store::page::PageBudget;

/// A page of a scan ends once its rows reach this many bytes.
const PAGE_BYTES: usize = 4 << 20;

pub(super) type Writes = BTreeMap<Vec<u8>, Option<Bytes>>;
/// The written values that have been staged, by full key. [`Writes`] has an empty value for each, unless the key was deleted since.
pub(super) type Staged = BTreeMap<Vec<u8>, ValueRef>;

/// The values that a view reads, by full key.
pub(super) trait Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns the first page of a range. Further rows may follow if it fills its [`page_budget`].
    fn scan(&self, start: &[u8], end: &[u8], direction: Direction, limit: usize) -> Result<Vec<(Bytes, Bytes)>>;

    /// Stages a written value if it must not stay in memory.
    fn stage(&self, _value: &[u8]) -> Result<Option<ValueRef>> {
        Ok(None)
    }

    /// Reads a value that [`stage`](Self::stage) has taken.
    fn staged(&self, _value: ValueRef) -> Result<Bytes> {
        Err(Error::backend("these rows have no staged values"))
    }

    /// Whether nobody waits for the request any more.
    fn is_abandoned(&self) -> bool {
        false
    }
}

/// The budget for a page of up to `limit` rows.
pub(super) fn page_budget(limit: usize) -> PageBudget {
    PageBudget::new(limit, PAGE_BYTES)
}
