//! Counts the keys of a range in a store that cannot do so itself.

use d_engine_core::{Direction, KvView, Result};

use crate::format::layout::{Bookkeeping, StoreRange};
use crate::history::past;
use crate::history::past_range::{Counts, Past};
use crate::store::scan::Scan;
use crate::tables::Settings;

/// A range with fewer keys is simply scanned.
const LARGE_KEYS: u64 = 256;
/// For this many keys in a large range, one key outside it is counted.
const INSIDE_PER_OUTSIDE: u64 = 4;

/// Returns the number of user keys in `range`. `now` is the view at its current revision.
///
/// A recent count of the same range is brought up to date from the history, if that is cheaper than a scan.
pub(crate) fn current(now: Past<'_>, book: &Bookkeeping, range: &StoreRange, counts: &Counts) -> Result<u64> {
    let updated = match counts.latest(book.revision, range) {
        Some((revision, count)) if revision == book.revision => return Ok(count),
        Some((revision, count)) if past::check(revision, book, &Settings::load(now.view)?).is_ok() => {
            Past { revision, ..now }.growth(range, count / 16)?.and_then(|growth| count.checked_add_signed(growth))
        }
        _ => None,
    };
    let count = updated.map_or_else(|| scan(now.view, book.keys, range), Ok)?;
    if count >= LARGE_KEYS {
        counts.remember(book.revision, range.clone(), count);
    }
    Ok(count)
}

/// Counts the keys inside the range or those outside it, whichever ends first.
fn scan(view: &dyn KvView, total: u64, range: &StoreRange) -> Result<u64> {
    let of = |range: StoreRange| Scan::new(view, range, Direction::Forward, usize::MAX);
    let (mut inside, [mut before, mut after]) = (of(range.clone()), StoreRange::users().around(range).map(of));
    let (mut count, mut others) = (0, 0);
    while inside.next_pair()?.is_some() {
        count += 1;
        if count >= LARGE_KEYS && count % INSIDE_PER_OUTSIDE == 0 {
            if before.next_pair()?.is_none() && after.next_pair()?.is_none() {
                return Ok(total.saturating_sub(others));
            }
            others += 1;
        }
    }
    Ok(count)
}
