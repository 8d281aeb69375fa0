//! A wall clock that is checked against the monotonic clock.
//!
//! After a step, nothing shows whether the old or the new time is right. So a reading is a range that includes both, until the clock steps
//! back or the new time has lasted.

use std::time::{Instant, SystemTime};

use crate::time::to_ms;

/// A smaller difference between the two clocks is drift.
const STEP_MS_MIN: u64 = 500;
const DOUBT_MS: i64 = 600_000;

/// Bounds for the present, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Now {
    pub(crate) earliest_ms: u64,
    /// Rounded up, so that everything that has already happened is before it.
    pub(crate) latest_ms: u64,
}

#[derive(Default)]
pub(crate) struct Clock {
    origin: Option<Instant>,
    /// The wall time minus the monotonic time.
    trusted_offset: Option<i64>,
    /// The monotonic time at which the wall clock left that offset.
    stepped_at: Option<i64>,
}

impl Clock {
    pub(crate) fn now(&mut self) -> Now {
        let monotonic = self.origin.get_or_insert_with(Instant::now).elapsed().as_millis() as i64;
        self.read(monotonic, to_ms(SystemTime::now()).cast_signed())
    }

    fn read(&mut self, monotonic: i64, wall: i64) -> Now {
        let offset = wall - monotonic;
        let trusted = self.trusted_offset.get_or_insert(offset);
        if offset.abs_diff(*trusted) < STEP_MS_MIN || monotonic - *self.stepped_at.get_or_insert(monotonic) >= DOUBT_MS
        {
            (*trusted, self.stepped_at) = (offset, None);
        }
        let other = monotonic + *trusted;
        Now { earliest_ms: wall.min(other).cast_unsigned(), latest_ms: wall.max(other).cast_unsigned() + 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_widens_the_reading_until_it_is_undone_or_has_lasted() {
        let mut clock = Clock::default();
        for (monotonic, wall, earliest_ms, latest) in [
            (0, 50_000, 50_000, 50_000),
            (100, 90_100, 50_100, 90_100),
            (200, 50_210, 50_210, 50_210),
            (300, 10_000, 10_000, 50_310),
            (600_300, 610_000, 610_000, 610_000),
        ] {
            assert_eq!(clock.read(monotonic, wall), Now { earliest_ms, latest_ms: latest + 1 });
        }
    }
}
