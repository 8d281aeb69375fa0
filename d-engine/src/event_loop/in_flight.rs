//! How many calls are in flight, and how many bytes they hold.

use std::sync::atomic::{AtomicU64, Ordering};

use super::{Bounds, NotAccepted};

/// Bits of the counter that count bytes; the others count calls.
const BYTES_BITS: u32 = 40;
const BYTES_MASK: u64 = (1 << BYTES_BITS) - 1;

/// What a call wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Write,
    Other,
}

/// Lets a call be in flight until it is dropped.
pub(crate) struct Permit<'a> {
    calls: &'a AtomicU64,
    amount: u64,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.calls.fetch_sub(self.amount, Ordering::Relaxed);
    }
}

/// Calls and their bytes in one word, since every call changes both twice. Writes have a word of their own, so that they are counted
/// at no cost.
#[derive(Default)]
pub(super) struct InFlight {
    writes: AtomicU64,
    others: AtomicU64,
}

impl InFlight {
    /// Adds `count` calls of `bytes` together, unless that is too much.
    pub(super) fn admit(
        &self,
        kind: Kind,
        count: usize,
        bytes: usize,
        bounds: &Bounds,
    ) -> Result<Permit<'_>, NotAccepted> {
        // Half of what fits, so that calls that are about to be refused fit as well.
        let bytes_max = (bounds.bytes as u64).min(BYTES_MASK / 2);
        let calls_max = (bounds.calls as u64).min((u64::MAX >> BYTES_BITS) / 2);
        let (count, bytes) = (count as u64, bytes as u64);
        if count > calls_max || bytes > bytes_max {
            return Err(NotAccepted::Busy);
        }
        let amount = count << BYTES_BITS | bytes;
        let (calls, others) = match kind {
            Kind::Write => (&self.writes, &self.others),
            Kind::Other => (&self.others, &self.writes),
        };
        // Of two that come at the same time, one at least sees the other.
        let before = calls.fetch_add(amount, Ordering::SeqCst) + others.load(Ordering::SeqCst);
        let permit = Permit { calls, amount };
        let fits = (before >> BYTES_BITS) + count <= calls_max && (before & BYTES_MASK) + bytes <= bytes_max;
        if fits { Ok(permit) } else { Err(NotAccepted::Busy) }
    }

    pub(super) fn count(&self) -> usize {
        self.writes() + (self.others.load(Ordering::Relaxed) >> BYTES_BITS) as usize
    }

    pub(super) fn writes(&self) -> usize {
        (self.writes.load(Ordering::Relaxed) >> BYTES_BITS) as usize
    }
}
