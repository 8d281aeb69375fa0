//! The keys under which the state machine stores history. `layout.rs` in `d-engine-kv` defines them.
//!
//! A *version* has the key `stem + revision`, where the stem is `0x02 + escaped user key + 0x00 0x01`. No stem is a prefix of another.
//! A revision's *list* has the key `0x04 + revision`, and holds the user keys of its versions.

use std::ops::{Bound, RangeInclusive};

use d_engine_core::KeyRange;

const VERSION: u8 = 0x02;
pub(super) const LIST: &[u8] = &[0x04];
const STEM_END: &[u8] = &[0, 1];
const ESCAPED_ZERO: &[u8] = &[0, 0xff];

/// Splits a key that may belong to the history into its revision and the prefix before it.
pub(crate) fn split(key: &[u8]) -> Option<(&[u8], u64)> {
    let (prefix, revision) = key.split_last_chunk()?;
    let is_history = prefix == LIST || prefix.first() == Some(&VERSION) && prefix.ends_with(STEM_END);
    is_history.then(|| (prefix, u64::from_be_bytes(*revision)))
}

/// Whether `range` may contain a version or a list.
pub(crate) fn overlap(range: KeyRange<'_>) -> bool {
    let starts_above = matches!(range.start, Bound::Included(key) | Bound::Excluded(key) if key.first() > LIST.first());
    let ends_below = matches!(range.end, Bound::Included(key) | Bound::Excluded(key) if *key <= [VERSION][..]);
    !(starts_above || ends_below || range.is_empty())
}

/// Returns the rest of `list`, if its first user key has this stem.
pub(super) fn strip_listed<'a>(list: &'a [u8], stem: &[u8]) -> Option<&'a [u8]> {
    let (len, rest) = list.split_first_chunk()?;
    let (user_key, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    let mut parts = user_key.split(|byte| *byte == 0);
    let mut unmatched = stem.strip_prefix(&[VERSION])?.strip_prefix(parts.next()?)?;
    for part in parts {
        unmatched = unmatched.strip_prefix(ESCAPED_ZERO)?.strip_prefix(part)?;
    }
    (unmatched == STEM_END).then_some(rest)
}

/// Appends the user key of a stem that [`strip_listed`] has accepted.
pub(super) fn append_listed(stem: &[u8], list: &mut Vec<u8>) {
    let escaped = &stem[1..stem.len() - STEM_END.len()];
    let escapes = escaped.iter().filter(|byte| **byte == 0).count();
    list.extend_from_slice(&((escaped.len() - escapes) as u32).to_le_bytes());
    for (number, part) in escaped.split_inclusive(|byte| *byte == 0).enumerate() {
        list.extend_from_slice(&part[usize::from(number > 0)..]);
    }
}

/// The stems that may have a version in `range`.
pub(super) fn stems_in(range: KeyRange<'_>) -> KeyRange<'_> {
    let (Bound::Included(start) | Bound::Excluded(start)) = range.start else { return range };
    let len =
        start.windows(STEM_END.len()).position(|pair| pair == STEM_END).map_or(start.len(), |at| at + STEM_END.len());
    KeyRange { start: Bound::Included(&start[..len]), end: range.end }
}

/// The revisions for which `prefix + revision` is in `range`, if there are any.
pub(super) fn revisions_in(range: KeyRange<'_>, prefix: &[u8]) -> Option<RangeInclusive<u64>> {
    const BEYOND: u128 = 1 << u64::BITS;
    // The lowest revision whose key is above `key`, or equal to it if that is allowed.
    let lowest = |key: &[u8], allows_equal: bool| {
        let Some(rest) = key.strip_prefix(prefix) else { return if key < prefix { 0 } else { BEYOND } };
        let revision = u64::from_be_bytes(std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0)));
        u128::from(revision) + u128::from(rest.len() >= size_of::<u64>() + usize::from(allows_equal))
    };
    let first = match range.start {
        Bound::Included(key) => lowest(key, true),
        Bound::Excluded(key) => lowest(key, false),
        Bound::Unbounded => 0,
    };
    let end = match range.end {
        Bound::Included(key) => lowest(key, false),
        Bound::Excluded(key) => lowest(key, true),
        Bound::Unbounded => BEYOND,
    };
    (first < end).then(|| first as u64..=(end - 1) as u64)
}
