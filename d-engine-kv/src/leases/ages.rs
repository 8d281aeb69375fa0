//! Lower bounds on the age of log entries, derived from the checkpoints of leases.
//!
//! A checkpoint shows how much time has passed since the entry that granted or renewed its lease. Every earlier entry is at least as
//! old, so the checkpoint also bounds the remaining time of all older leases. The bounds are not replicated state: each replica derives
//! them, and one that lacks some only lets leases expire later.

use std::collections::BTreeMap;

/// Ages in milliseconds, by log index. They decrease as the index grows.
#[derive(Debug, Default)]
pub(crate) struct Ages(BTreeMap<u64, u64>);

impl Ages {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The minimum age of an entry. Index 0 stands for an unknown entry.
    pub(crate) fn of(&self, index: u64) -> u64 {
        self.0.range(index..).next().filter(|_| index != 0).map_or(0, |(_, age_ms)| *age_ms)
    }

    pub(crate) fn add(&mut self, index: u64, age_ms: u64) {
        if index == 0 || age_ms <= self.of(index) {
            return;
        }
        while let Some((&earlier, _)) = self.0.range(..index).next_back().filter(|(_, known)| **known <= age_ms) {
            self.0.remove(&earlier);
        }
        self.0.insert(index, age_ms);
    }

    pub(crate) fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|(index, age_ms)| self.add(index, age_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_applies_to_earlier_entries_but_not_to_later_or_unknown_ones() {
        let mut ages = Ages::default();
        for (index, age_ms) in [(0, 99), (1, 50), (2, 10), (4, 20), (3, 15), (5, 5)] {
            ages.add(index, age_ms);
        }
        assert_eq!([0, 1, 2, 3, 4, 5, 6].map(|index| ages.of(index)), [0, 50, 20, 20, 20, 5, 0]);
        assert_eq!(ages.0.len(), 3);
    }
}
