//! Units of numeric settings: their names, and values such as `16MiB` or `2s`.

use d_engine_core::size::{UNITS as SIZES, parse_with_unit};

/// What a number counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::config) enum Unit {
    Milliseconds,
    Seconds,
    Bytes,
    BytesPerSecond,
    PartsPerMillion,
}

/// Endings of texts with a time, and how many milliseconds they are, from the longest.
const TIMES: &[(&str, u64)] = &[("h", 3_600_000), ("min", 60_000), ("ms", 1), ("s", 1000)];

impl Unit {
    pub(in crate::config) fn name(self) -> &'static str {
        match self {
            Self::Milliseconds => "milliseconds",
            Self::Seconds => "seconds",
            Self::Bytes => "bytes",
            Self::BytesPerSecond => "bytes per second",
            Self::PartsPerMillion => "parts per million",
        }
    }

    /// What to write in place of a text that says no number.
    pub(in crate::config) fn advice(self) -> &'static str {
        match self {
            Self::Milliseconds => "use a number of milliseconds, or a string such as \"500ms\" or \"2s\"",
            Self::Seconds => "use a number of seconds, or a string such as \"90s\" or \"10min\"",
            Self::Bytes | Self::BytesPerSecond => "use a number of bytes, or a string such as \"64KiB\" or \"16MiB\"",
            Self::PartsPerMillion => "use a number of parts per million",
        }
    }

    /// The number that a text with an ending says, such as `16 MiB`; `None`: it has none, or another unit's, or the number is not
    /// whole.
    pub(in crate::config) fn read(self, text: &str) -> Option<u64> {
        let (endings, divisor) = match self {
            Self::Milliseconds => (TIMES, 1),
            Self::Seconds => (TIMES, 1000),
            Self::Bytes | Self::BytesPerSecond => (SIZES, 1),
            Self::PartsPerMillion => return None,
        };
        let all = parse_with_unit(text, endings)?;
        all.is_multiple_of(divisor).then(|| all / divisor)
    }

    /// A large number with the largest unit in which it is whole; `None`: it is small, or has no such unit.
    pub(in crate::config) fn readable(self, number: u64) -> Option<String> {
        match self {
            Self::Bytes | Self::BytesPerSecond => {
                let (name, size) =
                    SIZES.iter().find(|(_, size)| *size > 1 && number >= *size && number.is_multiple_of(*size))?;
                let each = if self == Self::Bytes { "" } else { " per second" };
                Some(format!("{} {name}{each}", number / size))
            }
            Self::Milliseconds if number >= 1000 && number.is_multiple_of(1000) => Some(format!("{} s", number / 1000)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_with_a_unit_are_numbers() {
        for (unit, text, number) in [
            (Unit::Bytes, "16MiB", Some(16 << 20)),
            (Unit::Bytes, " 64 kib ", Some(64 << 10)),
            (Unit::BytesPerSecond, "1GiB", Some(1 << 30)),
            (Unit::Milliseconds, "2s", Some(2000)),
            (Unit::Milliseconds, "500ms", Some(500)),
            (Unit::Seconds, "10min", Some(600)),
            (Unit::Seconds, "1500ms", None),
            (Unit::Bytes, "16", None),
            // Some mean 1,000,000 by it, others 1,048,576.
            (Unit::Bytes, "16MB", None),
            (Unit::Bytes, "99999999TiB", None),
            (Unit::Bytes, "2s", None),
        ] {
            assert_eq!(unit.read(text), number, "{text}");
        }
    }

    #[test]
    fn large_numbers_are_shown_with_a_unit_in_which_they_are_whole() {
        assert_eq!(Unit::Bytes.readable(96 << 20).as_deref(), Some("96 MiB"));
        assert_eq!(Unit::BytesPerSecond.readable(32 << 20).as_deref(), Some("32 MiB per second"));
        assert_eq!(Unit::Bytes.readable(1500), None);
        assert_eq!(Unit::Milliseconds.readable(5000).as_deref(), Some("5 s"));
        assert_eq!(Unit::Milliseconds.readable(500), None);
    }
}
