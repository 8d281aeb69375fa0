//! Estimates the cost of applying entries, to decide whether a thread other than the apply thread may do it, and how many to merge.

use std::time::Duration;

/// The maximum time that another thread may spend applying, which is about the cost of waking the apply thread. With a
/// limit four times as high, puts from 100 callers were 7% slower.
const COST_MAX: Duration = Duration::from_micros(25);
/// The maximum time that merged commits should take. A slow state machine must still show progress, or its node counts as stalled.
const MERGED_TIME_MAX: Duration = Duration::from_millis(250);
/// The assumed cost of an entry until one has been measured.
const UNKNOWN: Duration = Duration::from_millis(10);

/// The estimated cost per entry. It rises immediately and decays slowly: one slow chunk takes a few dozen quick ones to offset.
pub(crate) struct Pace {
    entry: Duration,
    cost_max: Duration,
    /// An `apply` call has returned `Pending` before, so a later one could wait for a long time.
    has_waited: bool,
    /// The time per entry of the latest chunk, including any waiting.
    latest: Duration,
}

impl Pace {
    pub(crate) fn new() -> Self {
        Self { entry: UNKNOWN, cost_max: COST_MAX, has_waited: false, latest: UNKNOWN }
    }

    /// For tests, whose state machine must count as quick in an unoptimised build too.
    #[cfg(test)]
    pub(crate) fn with_cost_max(cost_max: Duration) -> Self {
        Self { cost_max, ..Self::new() }
    }

    /// Records how long it took to apply `entries` entries.
    pub(crate) fn took(&mut self, entries: usize, time: Duration) {
        if let Some(entry) = time.checked_div(u32::try_from(entries).unwrap_or(u32::MAX)) {
            self.entry = entry.max(self.entry * 7 / 8);
            self.latest = entry;
        }
    }

    /// How many entries may be merged into one chunk.
    pub(crate) fn merged_entries_max(&self) -> usize {
        usize::try_from(MERGED_TIME_MAX.as_nanos() / self.latest.as_nanos().max(1)).unwrap_or(usize::MAX)
    }

    pub(crate) fn waited(&mut self) {
        self.has_waited = true;
    }

    /// Whether applying this many entries costs less than waking the apply thread.
    pub(crate) fn is_quick(&self, entries: usize) -> bool {
        let entries = u32::try_from(entries).unwrap_or(u32::MAX);
        !self.has_waited && self.entry.checked_mul(entries).is_some_and(|cost| cost <= self.cost_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUICK: Duration = Duration::from_micros(5);

    fn quick_after(pace: &mut Pace, entries: usize) -> Option<usize> {
        (0..100).find(|_| {
            pace.took(1, QUICK);
            pace.is_quick(entries)
        })
    }

    #[test]
    fn only_a_machine_that_has_shown_to_be_quick_is_and_only_with_few_entries() {
        let mut pace = Pace::new();
        assert!(!pace.is_quick(1));
        assert!(pace.is_quick(0), "entries that are no commands cost nothing");
        assert!(quick_after(&mut pace, 5).is_some_and(|count| count > 10));
        assert!(!pace.is_quick(6));
        pace.took(100, QUICK * 200);
        assert!(pace.is_quick(2) && !pace.is_quick(3), "ten microseconds each");
    }

    #[test]
    fn a_fixed_cost_per_chunk_leads_to_more_merging_and_a_cost_per_entry_does_not() {
        let merged = |fixed_ms: u64, entry_ms: u64| {
            let (mut pace, mut entries) = (Pace::new(), 1);
            for _ in 0..10 {
                pace.took(entries, Duration::from_millis(fixed_ms + entry_ms * entries as u64));
                entries = pace.merged_entries_max().clamp(1, 1000);
            }
            entries
        };
        assert_eq!([merged(50, 0), merged(0, 50), merged(0, 1000)], [1000, 5, 1]);
    }

    #[test]
    fn after_one_chunk_that_took_long_many_that_do_not_are_needed() {
        let mut pace = Pace::new();
        quick_after(&mut pace, 1);
        pace.took(1, Duration::from_millis(1));
        assert!(!pace.is_quick(1));
        assert!(quick_after(&mut pace, 1).is_some_and(|count| count > 10));
        for _ in 0..1000 {
            pace.took(1, Duration::from_millis(1));
            pace.took(1, QUICK);
            assert!(!pace.is_quick(1), "one that is slow every other time never is");
        }
        pace.waited();
        assert!(quick_after(&mut pace, 1).is_none(), "who has waited may wait again");
    }
}
