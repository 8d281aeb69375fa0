//! Ranges of keys.

use std::ops::Bound;

/// A range of keys in byte order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyRange<'a> {
    /// The lower bound.
    pub start: Bound<&'a [u8]>,
    /// The upper bound.
    pub end: Bound<&'a [u8]>,
}

impl<'a> KeyRange<'a> {
    /// Every key.
    pub const ALL: KeyRange<'static> = KeyRange { start: Bound::Unbounded, end: Bound::Unbounded };

    /// `start` ≤ key < `end`.
    pub const fn new(start: &'a [u8], end: &'a [u8]) -> Self {
        Self { start: Bound::Included(start), end: Bound::Excluded(end) }
    }

    /// `start` ≤ key.
    pub const fn from(start: &'a [u8]) -> Self {
        Self { start: Bound::Included(start), end: Bound::Unbounded }
    }

    /// Returns whether the range contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        let after_start = match self.start {
            Bound::Included(start) => key >= start,
            Bound::Excluded(start) => key > start,
            Bound::Unbounded => true,
        };
        let before_end = match self.end {
            Bound::Included(end) => key <= end,
            Bound::Excluded(end) => key < end,
            Bound::Unbounded => true,
        };
        after_start && before_end
    }

    /// Returns whether the range cannot contain any key, because its bounds are reversed, or are equal and exclude that key. The
    /// standard library's ordered maps can panic on such ranges, so check this first.
    pub fn is_empty(&self) -> bool {
        match (self.start, self.end) {
            (Bound::Included(a), Bound::Included(b)) => a > b,
            (Bound::Included(a), Bound::Excluded(b))
            | (Bound::Excluded(a), Bound::Included(b))
            | (Bound::Excluded(a), Bound::Excluded(b)) => a >= b,
            _ => false,
        }
    }

    /// Returns the exclusive upper bound of the keys that start with `prefix`, or `None` if there is no upper bound.
    pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
        let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
        let mut end = prefix[..=last].to_vec();
        end[last] += 1;
        Some(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_skips_trailing_ff() {
        assert_eq!(KeyRange::prefix_end(b"ab"), Some(b"ac".to_vec()));
        assert_eq!(KeyRange::prefix_end(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!(KeyRange::prefix_end(b"\xff"), None);
        assert_eq!(KeyRange::prefix_end(b""), None);
    }

    #[test]
    fn crossed_ranges_are_empty() {
        assert!(KeyRange::new(b"b", b"a").is_empty());
        assert!(KeyRange::new(b"a", b"a").is_empty());
        assert!(!KeyRange::new(b"a", b"b").is_empty());
        assert!(!KeyRange::ALL.is_empty());
    }
}
