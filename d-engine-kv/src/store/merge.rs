//! Merges sorted changes into a scan.

use std::cmp::Ordering;
use std::iter;

use bytes::Bytes;
use d_engine_core::{Direction, Result};

/// One key of a [`merge`]. The caller decides what a change means.
#[derive(Debug, PartialEq)]
pub(crate) enum Merged<S, K, C> {
    /// A stored pair without a change.
    Stored((Bytes, S)),
    /// A change, and the stored pair with the same key if there is one.
    Changed { key: K, change: C, stored: Option<(Bytes, S)> },
}

/// Yields each key of either source once. Both must be sorted in `direction`, without duplicates.
///
/// It allocates nothing, and reads at most one item ahead, so a caller that stops early does not pay for the rest.
pub(crate) fn merge<S, K: AsRef<[u8]>, C>(
    stored: impl Iterator<Item = Result<(Bytes, S)>>,
    changes: impl Iterator<Item = Result<(K, C)>>,
    direction: Direction,
) -> impl Iterator<Item = Result<Merged<S, K, C>>> {
    let mut stored = stored.fuse();
    let mut changes = changes.fuse();
    let mut next_stored: Option<(Bytes, S)> = None;
    let mut next_change: Option<(K, C)> = None;
    until_none(move || {
        if next_stored.is_none() {
            next_stored = stored.next().transpose()?;
        }
        if next_change.is_none() {
            next_change = changes.next().transpose()?;
        }
        let order = match (&next_stored, &next_change) {
            (Some((stored_key, _)), Some((changed_key, _))) => compare(stored_key, changed_key.as_ref(), direction),
            (_, None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let stored = next_stored.take_if(|_| order.is_le());
        Ok(match next_change.take_if(|_| order.is_ge()) {
            Some((key, change)) => Some(Merged::Changed { key, change, stored }),
            None => stored.map(Merged::Stored),
        })
    })
}

/// Compares two keys by the order in which a scan visits them.
pub(crate) fn compare(one: &[u8], other: &[u8], direction: Direction) -> Ordering {
    match direction {
        Direction::Forward => one.cmp(other),
        Direction::Backward => other.cmp(one),
    }
}

/// Yields ascending items in the order of a scan.
pub(crate) fn directed<I: DoubleEndedIterator>(mut items: I, direction: Direction) -> impl Iterator<Item = I::Item> {
    iter::from_fn(move || if direction == Direction::Forward { items.next() } else { items.next_back() })
}

/// Turns a function that reads the next item into an iterator.
pub(crate) fn until_none<T>(mut next: impl FnMut() -> Result<Option<T>>) -> impl Iterator<Item = Result<T>> {
    iter::from_fn(move || next().transpose())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::{BTreeMap, BTreeSet};

    use d_engine_core::Error;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    /// Keys are short, so that many are equal or prefixes of each other.
    fn source() -> impl Strategy<Value = BTreeMap<Bytes, u8>> {
        btree_map(vec(0..3_u8, 0..4).prop_map(Bytes::from), any::<u8>(), 0..12)
    }

    proptest! {
        #[test]
        fn a_merge_matches_a_model_and_reads_one_item_ahead(
            stored in source(),
            changes in source(),
            is_forward in any::<bool>(),
        ) {
            let direction = if is_forward { Direction::Forward } else { Direction::Backward };
            let keys: BTreeSet<_> = stored.keys().chain(changes.keys()).cloned().collect();
            let mut keys = Vec::from_iter(keys);
            if !is_forward {
                keys.reverse();
            }
            let reads = Cell::new(0);
            let count_read = |_: &(Bytes, u8)| reads.set(reads.get() + 1);
            let open = |source: BTreeMap<Bytes, u8>| directed(source.into_iter(), direction).inspect(count_read).map(Ok);
            let mut merged = merge(open(stored.clone()), open(changes.clone()), direction);
            let mut used = 0;
            for key in keys {
                let pair = stored.get(&key).map(|value| (key.clone(), *value));
                used += usize::from(pair.is_some()) + usize::from(changes.contains_key(&key));
                let expected = match changes.get(&key) {
                    Some(&change) => Merged::Changed { key, change, stored: pair },
                    None => Merged::Stored(pair.unwrap()),
                };
                prop_assert_eq!(merged.next().unwrap().unwrap(), expected);
                prop_assert!(reads.get() <= used + 1);
            }
            prop_assert!(merged.next().is_none());
        }
    }

    #[test]
    fn an_error_of_either_source_comes_before_any_later_key() {
        let failing = || vec![Ok((Bytes::from("a"), 0)), Err(Error::backend("unreadable"))];
        let intact = || vec![Ok((Bytes::from("b"), 0))];
        for (stored, changes) in [(failing(), intact()), (intact(), failing())] {
            let mut merged = merge(stored.into_iter(), changes.into_iter(), Direction::Forward);
            assert!(merged.next().unwrap().is_ok());
            assert!(merged.next().unwrap().is_err());
        }
    }
}
