//! Recognises the leases that may end even if the disk has no room for more history.

use d_engine_core::{Direction, KvStore, Result};

use crate::format::layout::StoreRange;
use crate::store::removal::Records;
use crate::store::scan::read_view;

/// Enough for the keys and records of several locks or candidates in an election.
const SMALL_BYTES_MAX: usize = 2 << 10;

/// Whether the lease holds little data, or does not exist.
pub(crate) fn is_small(store: &dyn KvStore, id: u64) -> Result<bool> {
    read_view(store, |view| {
        let mut records = Records::of_index(view, StoreRange::leased(id), Direction::Forward);
        let mut bytes = 0;
        while bytes <= SMALL_BYTES_MAX
            && let Some((key, record)) = records.next()?
        {
            bytes += key.len() + record.bytes().len();
        }
        Ok(bytes <= SMALL_BYTES_MAX)
    })
}
