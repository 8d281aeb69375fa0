//! Infers from their keys' revisions when two states of one cluster parted, and which side has changed each key since.
//!
//! Both sides have the same history up to some revision, and have then used the same revisions for different writes. A state keeps no
//! trace of deleted keys or overwritten values, so the evidence only bounds that revision. Changes within the bounds stay undecided.

use std::collections::BTreeSet;

use d_engine::command::KvRecord;

/// A key's record on each side. At least one of them exists.
pub(super) type Pair = [Option<KvRecord>; 2];

/// The bounds of the last revision that both sides share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Parting {
    pub(super) earliest: u64,
    pub(super) latest: u64,
}

/// What a side has done to a key since the parting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Unchanged,
    Wrote,
    Deleted,
    MaybeWrote,
    MaybeDeleted,
}

/// Calls its argument for every key, and can do so repeatedly.
pub(super) type Scan<'a, E> = &'a mut dyn FnMut(&mut dyn FnMut(&Pair)) -> Result<(), E>;

impl Parting {
    /// Scans the keys twice, so that memory use depends only on the number of differences. `revisions` are those of the stores.
    pub(super) fn find<E>(revisions: [u64; 2], scan: Scan<'_, E>) -> Result<Self, E> {
        let mut limit = revisions[0].min(revisions[1]);
        let mut unmatched = [BTreeSet::new(), BTreeSet::new()];
        scan(&mut |pair| {
            if pair[0] == pair[1] {
                return;
            }
            limit = limit.min(latest_parting(pair, revisions));
            for (own, record) in unmatched.iter_mut().zip(pair) {
                own.extend(record.iter().flat_map(|record| [record.create_revision, record.mod_revision]));
            }
        })?;
        // The sides have used these revisions for different keys, unless the next scan shows that one transaction wrote them all.
        let mut clashes: BTreeSet<u64> = unmatched[0].intersection(&unmatched[1]).copied().collect();
        let mut last_match = 0;
        scan(&mut |pair| {
            for revision in matching_revisions(pair).filter(|revision| *revision <= limit) {
                clashes.remove(&revision);
                last_match = last_match.max(revision);
            }
        })?;
        let latest = clashes.range(last_match..).next().map_or(limit, |clash| limit.min(clash.saturating_sub(1)));
        let Some(&clash) = clashes.range(..last_match).next() else { return Ok(Self { earliest: last_match, latest }) };
        // A match after a clash may be a coincidence, such as a heartbeat that both sides have received.
        let mut earliest = 0;
        scan(&mut |pair| {
            earliest = matching_revisions(pair).filter(|revision| *revision < clash).fold(earliest, u64::max);
        })?;
        Ok(Self { earliest, latest })
    }

    /// Returns each side's change to a key whose records differ.
    pub(super) fn changes(self, [first, second]: &Pair) -> [Change; 2] {
        [(first, second), (second, first)].map(|sides| match sides {
            (Some(own), _) if own.mod_revision > self.latest => Change::Wrote,
            (Some(own), _) if own.mod_revision > self.earliest => Change::MaybeWrote,
            (None, Some(other)) if other.create_revision <= self.earliest => Change::Deleted,
            (None, Some(other)) if other.create_revision <= self.latest => Change::MaybeDeleted,
            _ => Change::Unchanged,
        })
    }
}

/// The latest revision at which the sides can have parted, given a key whose records differ.
fn latest_parting(pair: &Pair, revisions: [u64; 2]) -> u64 {
    let (first, second) = match (pair, revisions) {
        ([Some(first), Some(second)], _) => (first, second),
        // The side that lacks the key cannot be an earlier state of the other.
        ([Some(record), None], [_, lacking]) | ([None, Some(record)], [lacking, _])
            if record.create_revision <= lacking =>
        {
            return lacking.saturating_sub(1);
        }
        _ => return u64::MAX,
    };
    if first.create_revision != second.create_revision {
        return first.create_revision.max(second.create_revision).saturating_sub(1);
    }
    // Each further version has taken a revision.
    let busier = if first.version > second.version { first } else { second };
    let before_versions = busier.mod_revision.saturating_sub(first.version.abs_diff(second.version));
    before_versions.min(first.mod_revision.max(second.mod_revision).saturating_sub(1))
}

/// The revisions at which both sides appear to have made the same write to a key.
fn matching_revisions(pair: &Pair) -> impl Iterator<Item = u64> {
    let revisions = match pair {
        [Some(first), Some(second)] => [
            (first.create_revision == second.create_revision).then_some(first.create_revision),
            (first == second).then_some(first.mod_revision),
        ],
        _ => [None, None],
    };
    revisions.into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::Change::{Deleted, MaybeDeleted, MaybeWrote, Unchanged, Wrote};
    use super::*;

    /// A store whose keys are letters.
    #[derive(Clone, Default)]
    struct Store {
        revision: u64,
        records: BTreeMap<char, KvRecord>,
    }

    impl Store {
        /// Applies one revision for each word. A lower-case letter sets that key to `value`, and a capital deletes it.
        fn after(&self, words: &str, value: &'static str) -> Self {
            let mut store = self.clone();
            for word in words.split_whitespace() {
                store.revision += 1;
                for key in word.chars() {
                    let old = store.records.remove(&key.to_ascii_lowercase());
                    let (created, version) = old.map_or((store.revision, 0), |old| (old.create_revision, old.version));
                    if key.is_lowercase() {
                        let record = KvRecord::new(key.to_string(), value, created, store.revision, version + 1);
                        store.records.insert(key, record);
                    }
                }
            }
            store
        }
    }

    fn compare(sides: [&Store; 2]) -> (Parting, Vec<(char, [Change; 2])>) {
        let keys: BTreeSet<char> = sides.iter().flat_map(|side| side.records.keys().copied()).collect();
        let pairs: Vec<(char, Pair)> =
            keys.into_iter().map(|key| (key, sides.map(|side| side.records.get(&key).cloned()))).collect();
        let parting = Parting::find::<()>(sides.map(|side| side.revision), &mut |visit| {
            pairs.iter().for_each(|(_, pair)| visit(pair));
            Ok(())
        });
        let parting = parting.unwrap();
        let different = pairs.iter().filter(|(_, pair)| pair[0] != pair[1]);
        (parting, different.map(|(key, pair)| (*key, parting.changes(pair))).collect())
    }

    #[track_caller]
    fn assert_changes([shared, first, second]: [&str; 3], bounds: [u64; 2], expected: &[(char, [Change; 2])]) {
        let base = Store::default().after(shared, "shared");
        let (parting, changes) = compare([&base.after(first, "first"), &base.after(second, "second")]);
        assert_eq!([parting.earliest, parting.latest], bounds);
        assert_eq!(changes, expected);
    }

    #[test]
    fn a_write_is_told_from_the_other_sides_deletion() {
        assert_changes(["a b c", "d A", ""], [3, 3], &[('a', [Deleted, Unchanged]), ('d', [Wrote, Unchanged])]);
        assert_changes(["a b c", "", "d A"], [3, 3], &[('a', [Unchanged, Deleted]), ('d', [Unchanged, Wrote])]);
        assert_changes(["a", "a", ""], [1, 1], &[('a', [Wrote, Unchanged])]);
        assert_changes(["a b", "", ""], [2, 2], &[]);
    }

    #[test]
    fn revisions_that_both_sides_have_used_reveal_the_parting() {
        assert_changes(["a", "b", "c"], [1, 1], &[('b', [Wrote, Unchanged]), ('c', [Unchanged, Wrote])]);
        assert_changes(["a", "b", "b"], [1, 1], &[('b', [Wrote, Wrote])]);
        assert_changes(["a", "a a a", "b"], [1, 1], &[('a', [Wrote, Unchanged]), ('b', [Unchanged, Wrote])]);
        assert_changes(["a b", "a", "A"], [2, 2], &[('a', [Wrote, Deleted])]);
    }

    #[test]
    fn deletions_from_one_transaction_are_not_taken_for_a_clash() {
        assert_changes(["abc", "A", "B"], [1, 1], &[('a', [Deleted, Unchanged]), ('b', [Unchanged, Deleted])]);
    }

    #[test]
    fn a_change_stays_undecided_if_either_side_may_have_made_it() {
        // The same states result if the second side has written `b`, and the first has created and deleted another key.
        for history in [["a b", "B", ""], ["a", "c C", "b"]] {
            assert_changes(history, [1, 2], &[('b', [MaybeDeleted, MaybeWrote])]);
        }
    }

    #[test]
    fn an_equal_write_after_the_parting_does_not_turn_writes_into_deletions() {
        let base = Store::default().after("a", "v");
        let (_, changes) = compare([&base.after("b h h", "v"), &base.after("c h h", "v")]);
        assert_eq!(changes, [('b', [MaybeWrote, MaybeDeleted]), ('c', [MaybeDeleted, MaybeWrote])]);
    }

    /// Every sequence of up to `len` writes to `store`.
    fn futures(store: &Store, len: usize, value: &'static str) -> Vec<Store> {
        let mut all = vec![store.clone()];
        for (put, delete) in [('a', "A"), ('b', "B"), ('c', "C")].into_iter().filter(|_| len > 0) {
            all.extend(futures(&store.after(&put.to_string(), value), len - 1, value));
            if store.records.contains_key(&put) {
                all.extend(futures(&store.after(delete, value), len - 1, value));
            }
        }
        all
    }

    #[test]
    fn the_bounds_of_every_short_history_include_the_parting() {
        for base in futures(&Store::default(), 3, "shared") {
            let seconds = futures(&base, 2, "second");
            for first in futures(&base, 3, "first") {
                for second in &seconds {
                    // Nothing distinguishes a key that both sides have created at one revision from an older one.
                    let has_twin = first.records.iter().any(|(key, record)| {
                        record.create_revision > base.revision
                            && second.records.get(key).is_some_and(|it| it.create_revision == record.create_revision)
                    });
                    let (parting, _) = compare([&first, second]);
                    let sides = (&first.records, &second.records);
                    assert!(base.revision <= parting.latest, "{parting:?} {sides:?}");
                    assert!(parting.earliest <= base.revision || has_twin, "{parting:?} {sides:?}");
                }
            }
        }
    }
}
