//! Counts and limits the calls in flight and the bytes that they hold.

use std::sync::atomic::{AtomicU64, Ordering};

use super::{Bounds, NotAccepted};

/// The low bits of a counter hold the bytes, and the remaining bits hold the number of calls.
const BYTES_BITS: u32 = 40;
const BYTES_MASK: u64 = (1 << BYTES_BITS) - 1;

/// The kind of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Write,
    /// A write that is admitted while the others are held, because leases keep counting down.
    KeepAlive,
    Other,
}

/// Counts a call as in flight until the permit is dropped.
pub(crate) struct Permit<'a> {
    calls: &'a AtomicU64,
    amount: u64,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.calls.fetch_sub(self.amount, Ordering::Relaxed);
    }
}

/// Each counter packs calls and bytes into one word, because every call updates both twice. Writes have their own word,
/// so counting them separately costs nothing.
#[derive(Default)]
pub(super) struct InFlight {
    writes: AtomicU64,
    others: AtomicU64,
}

impl InFlight {
    /// Admits `count` calls with `bytes` bytes in total, unless that would exceed `bounds`.
    pub(super) fn admit(
        &self,
        kind: Kind,
        count: usize,
        bytes: usize,
        bounds: &Bounds,
    ) -> Result<Permit<'_>, NotAccepted> {
        // Use only half of each field, leaving headroom for calls that are counted briefly and then rejected.
        let bytes_max = (bounds.bytes as u64).min(BYTES_MASK / 2);
        let calls_max = (bounds.calls as u64).min((u64::MAX >> BYTES_BITS) / 2);
        let (count, bytes) = (count as u64, bytes as u64);
        if count > calls_max || bytes > bytes_max {
            return Err(NotAccepted::Busy);
        }
        let amount = count << BYTES_BITS | bytes;
        let (calls, others) = match kind {
            Kind::Write | Kind::KeepAlive => (&self.writes, &self.others),
            Kind::Other => (&self.others, &self.writes),
        };
        // `SeqCst` ensures that at least one of two concurrent calls sees the other.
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
