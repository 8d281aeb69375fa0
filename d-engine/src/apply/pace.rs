//! Estimates the cost of applying entries, to decide whether a thread other than the apply thread may do it.

use std::time::Duration;

/// The maximum time that another thread may spend applying, which is about the cost of waking the apply thread. With a
/// limit four times as high, puts from 100 callers were 7% slower.
const COST_MAX: Duration = Duration::from_micros(25);
/// The assumed cost of an entry until one has been measured.
const UNKNOWN: Duration = Duration::from_millis(10);

/// The estimated cost per entry. It rises immediately and decays slowly: one slow chunk takes a few dozen quick ones to offset.
pub(crate) struct Pace {
    entry: Duration,
    cost_max: Duration,
    /// An `apply` call has returned `Pending` before, so a later one could wait for a long time.
    has_waited: bool,
}

impl Pace {
    pub(crate) fn new() -> Self {
        Self { entry: UNKNOWN, cost_max: COST_MAX, has_waited: false }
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
        }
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
