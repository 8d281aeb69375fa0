//! Lower bounds on the age of log entries, derived from the checkpoints of leases.
//!
//! A checkpoint shows how much time has passed since the entry that granted or renewed its lease. Every earlier entry is at least as
//! old, so the checkpoint also bounds the remaining time of all older leases. The bounds are not replicated state: each replica derives
//! them, and one that lacks some only lets leases expire later.

use std::collections::BTreeMap;

/// The first leader change restarts a lease with at most this TTL, so that its holder has time to reconnect. It gets checkpoints only
/// afterwards, until it is renewed.
pub(super) const SHORT_TTL_MAX_MS: u64 = 60_000;

/// The bounds for long and for short leases. They are separate, so that the checkpoint of a long lease does not prevent that restart.
#[derive(Debug, Default)]
pub(crate) struct Ages {
    long: Bounds,
    short: Bounds,
}

impl Ages {
    pub(crate) fn is_empty(&self) -> bool {
        self.long.0.is_empty() && self.short.0.is_empty()
    }

    /// The minimum age of a lease that the entry `began` has granted or renewed.
    pub(crate) fn of(&self, began: u64, ttl_ms: u64) -> u64 {
        if ttl_ms > SHORT_TTL_MAX_MS { self.long.of(began) } else { self.short.of(began) }
    }

    pub(crate) fn add(&mut self, began: u64, ttl_ms: u64, age_ms: u64) {
        let bounds = if ttl_ms > SHORT_TTL_MAX_MS { &mut self.long } else { &mut self.short };
        bounds.add(began, age_ms);
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.long.merge(other.long);
        self.short.merge(other.short);
    }
}

/// Ages in milliseconds, by log index. They decrease as the index grows.
#[derive(Debug, Default)]
struct Bounds(BTreeMap<u64, u64>);

impl Bounds {
    /// The minimum age of an entry. Index 0 stands for an unknown entry.
    fn of(&self, index: u64) -> u64 {
        self.0.range(index..).next().filter(|_| index != 0).map_or(0, |(_, age_ms)| *age_ms)
    }

    fn add(&mut self, index: u64, age_ms: u64) {
        if index == 0 || age_ms <= self.of(index) {
            return;
        }
        while let Some((&earlier, _)) = self.0.range(..index).next_back().filter(|(_, known)| **known <= age_ms) {
            self.0.remove(&earlier);
        }
        self.0.insert(index, age_ms);
    }

    fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|(index, age_ms)| self.add(index, age_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_applies_to_earlier_entries_but_not_to_later_or_unknown_ones() {
        let mut ages = Bounds::default();
        for (index, age_ms) in [(0, 99), (1, 50), (2, 10), (4, 20), (3, 15), (5, 5)] {
            ages.add(index, age_ms);
        }
        assert_eq!([0, 1, 2, 3, 4, 5, 6].map(|index| ages.of(index)), [0, 50, 20, 20, 20, 5, 0]);
        assert_eq!(ages.0.len(), 3);
    }
}
