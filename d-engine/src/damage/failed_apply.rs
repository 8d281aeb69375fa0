//! The reason that `REPAIRS` records when a state machine's error has caused the repair.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use d_engine_core::{Error, Remedy};

/// Part of the format of `REPAIRS`, so it must not be reworded.
const PREFIX: &str = "cannot apply entries ";

/// Entries that the state machine failed to apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FailedApply {
    entries: RangeInclusive<u64>,
    cause: String,
}

impl FailedApply {
    pub(crate) fn new(entries: RangeInclusive<u64>, error: &Error) -> Self {
        Self { entries, cause: error.to_string().replace(char::is_control, " ") }
    }

    /// Whether `earlier` had the same cause in one of the same entries. The command or the program is then at fault, and another
    /// repair would not help.
    pub(crate) fn repeats(&self, earlier: &Self) -> bool {
        let overlaps = earlier.entries.start() <= self.entries.end() && self.entries.start() <= earlier.entries.end();
        // The recorded cause lacks the advice at its end.
        overlaps && self.cause.starts_with(Remedy::strip(&earlier.cause))
    }
}

impl fmt::Display for FailedApply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{} to {}: {}", self.entries.start(), self.entries.end(), self.cause)
    }
}

impl FromStr for FailedApply {
    type Err = ();

    fn from_str(reason: &str) -> Result<Self, ()> {
        let parse = || {
            let (range, cause) = reason.strip_prefix(PREFIX)?.split_once(": ")?;
            let (first, last) = range.split_once(" to ")?;
            Some(Self { entries: first.parse().ok()?..=last.parse().ok()?, cause: cause.to_owned() })
        };
        parse().ok_or(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_record_is_written_and_recognized() {
        const GOLDEN: &str = "cannot apply entries 7 to 9: damaged data: page 3";
        let failed = |entries, place| FailedApply::new(entries, &Error::corrupt(place));
        assert_eq!(failed(7..=9, "page\n3").to_string(), GOLDEN);
        let earlier = GOLDEN.parse().unwrap();
        assert!(failed(9..=12, "page 3").repeats(&earlier));
        assert!(!failed(10..=12, "page 3").repeats(&earlier));
        assert!(!failed(7..=9, "page 4").repeats(&earlier));
        assert_eq!("opening the log: damaged data: f".parse::<FailedApply>(), Err(()));
    }
}
