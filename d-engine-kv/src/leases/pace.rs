//! Pacing of expiry, during which other writes wait for each entry.
//!
//! A tick may expire twice as many keys as the writes since the last one have leased. Writers queue behind those entries, so they cannot
//! add keys faster than the store removes them.
//!
//! Beyond that, only one full expiry is in flight, so that a mass expiry cannot queue up in the log. Its size follows the speed of the
//! store: ticks come every 100 ms but only between entries, so a late tick shows that an entry took long to apply.

/// Bounds on the keys that fill an expiry. A lease counts as at least one key, and is never split.
const KEYS_MIN: u64 = 128;
pub(super) const KEYS_MAX: u64 = 16_384;
/// The size at the start of a burst, to which congestion also reduces it.
const KEYS_FIRST: u64 = 1_024;
/// The size grows after a gap between ticks of up to the first time, and shrinks after one above the second.
const PUNCTUAL_GAP_MS: u64 = 120;
const LATE_GAP_MS: u64 = 150;
/// Above 1, so that a backlog shrinks while the writes continue.
const EXPIRED_PER_LEASED_KEY: u64 = 2;
/// An expiry that has not been applied after this time counts as lost.
pub(super) const RETRY_AFTER_MS: u64 = 1_000;

#[derive(Debug)]
pub(super) struct Pace {
    keys: u64,
    /// A lease of the full expiry in flight, and the time of its proposal.
    awaited: Option<(u64, u64)>,
    /// The keys that writes have leased since the last expiry.
    leased_keys: u64,
}

impl Pace {
    pub(super) const fn new() -> Self {
        Self { keys: KEYS_FIRST, awaited: None, leased_keys: 0 }
    }

    /// Returns the number of keys that fill this tick's expiry, or `None` if it must wait. `is_in_flight` is asked about a lease.
    pub(super) fn tick(&mut self, now_ms: u64, gap_ms: u64, is_in_flight: impl Fn(u64) -> bool) -> Option<u64> {
        if let Some((id, proposed_ms)) = self.awaited {
            let is_in_flight = is_in_flight(id);
            if is_in_flight && now_ms < proposed_ms + RETRY_AFTER_MS {
                return None;
            }
            self.awaited = None;
            // A lost entry may have been larger than the node accepts.
            if is_in_flight || gap_ms > LATE_GAP_MS {
                self.keys = (self.keys / 2).max(KEYS_MIN);
            } else if gap_ms <= PUNCTUAL_GAP_MS {
                self.keys = (self.keys * 3 / 2).min(KEYS_MAX);
            }
        }
        Some(self.keys)
    }

    /// The number of keys that fill one entry.
    pub(super) const fn entry_keys(&self) -> u64 {
        self.keys
    }

    pub(super) fn note_leased(&mut self, keys: u64) {
        self.leased_keys += keys;
    }

    /// Returns the number of keys that this tick may expire, whatever is in flight. The unused rest lapses, or a bulk load would
    /// save up for its own mass expiry.
    pub(super) fn take_share(&mut self) -> u64 {
        std::mem::take(&mut self.leased_keys) * EXPIRED_PER_LEASED_KEY
    }

    /// A store with a write buffer applies an expiry quickly, and makes later writes wait for it.
    pub(super) fn note_congestion(&mut self) {
        self.keys = self.keys.min(KEYS_FIRST);
    }

    /// Records this tick's expiry by its size and its last lease.
    pub(super) fn proposed(&mut self, now_ms: u64, keys: u64, last: Option<u64>) {
        self.awaited = last.filter(|_| keys >= self.keys).map(|id| (id, now_ms));
        if self.awaited.is_none() {
            // The next burst starts afresh, because its keys may cost more or less.
            self.keys = keys.saturating_mul(2).min(self.keys).max(KEYS_FIRST);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctual_ticks_enlarge_the_expiries_only_while_the_store_keeps_up() {
        let mut pace = Pace::new();
        let mut expire = |is_congested| {
            if is_congested {
                pace.note_congestion();
            }
            let keys = pace.tick(0, 100, |_| false).unwrap();
            pace.proposed(0, keys, Some(1));
            keys
        };
        assert_eq!([false; 10].map(&mut expire)[9], KEYS_MAX);
        assert!([true; 10].map(&mut expire).iter().all(|keys| *keys < 2 * KEYS_FIRST));
    }

    #[test]
    fn a_slow_store_gets_small_expiries() {
        let mut pace = Pace::new();
        let expire = |()| {
            let keys = pace.tick(0, 400, |_| false).unwrap();
            pace.proposed(0, keys, Some(1));
            keys
        };
        assert_eq!([(); 5].map(expire), [1_024, 512, 256, 128, 128]);
    }
}
