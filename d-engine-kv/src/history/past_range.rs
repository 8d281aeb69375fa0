//! Reads and counts a range of keys at a past revision.
//!
//! The present keys are merged with the keys that have changed since that revision. If there are few changes since the
//! previous page, they are taken from the list of revisions. Otherwise they are found among the versions of the range, which are read
//! only as far as the page reaches.

use std::collections::VecDeque;
use std::sync::Mutex;

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_core::{Direction, KvView, Result, SHORT_VALUE_MAX};

use crate::format::layout::{StoreRange, VersionKey, version_stem, with_store_key};
use crate::format::record::Record;
use crate::history::changed_keys::{ChangedKeys, Waiting};
use crate::history::past::{decode, missing, replaced_after, replaced_at, rewind};
use crate::store::merge::{Merged, directed, merge, until_none};
use crate::store::scan::Scan;

/// After this many versions of one key, seeking to the next key is cheaper than reading on.
const PASSED_MAX: usize = 16;
/// The maximum number of changes that a page takes from the list of revisions.
const LISTED_MAX: usize = 512;
/// The number of counts that are remembered, and the maximum length of the bounds of each.
const COUNTS_MAX: usize = 256;
const COUNTED_BOUNDS_LEN_MAX: usize = 4_096;

/// The store as it was at `revision`. The view must have all changes since then.
#[derive(Clone, Copy)]
pub(crate) struct Past<'a> {
    pub(crate) view: &'a dyn KvView,
    pub(crate) revision: u64,
    /// The revision of the view.
    pub(crate) current: u64,
    pub(crate) waiting: &'a Waiting,
}

/// A key's first change after the revision. A scan of the versions finds only the changes whose records are stored by key.
enum FirstChange {
    None,
    /// It replaced this stored record.
    Replaced(Bytes),
    /// It has this revision.
    At(u64),
    /// The key has too many versions to read them all.
    Unknown,
}

impl Past<'_> {
    /// Calls `f` with each key of the range and its record, until it returns false. It is expected to want `expected` keys.
    pub(crate) fn each(
        self,
        range: &StoreRange,
        direction: Direction,
        expected: usize,
        f: &mut dyn FnMut(Bytes, Record) -> bool,
    ) -> Result<()> {
        self.each_existing(range, direction, expected, &mut |key, later| {
            let record = rewind(self.view, &key, later, self.revision)?;
            Ok(f(key, record))
        })
    }

    /// Like [`each`](Self::each), but a key may come with a later record, whose chain leads to the one at the revision.
    fn each_existing(
        self,
        range: &StoreRange,
        direction: Direction,
        expected: usize,
        f: &mut dyn FnMut(Bytes, Record) -> Result<bool>,
    ) -> Result<()> {
        let mut versions = Versions::new(self, StoreRange::versions_of(range), direction, expected);
        let present = Scan::new(self.view, range.clone(), direction, usize::MAX).expecting(expected);
        let listed = if versions.scan.fits_one_step()? {
            None
        } else {
            self.waiting.take(self.revision, range).update(self.view, self.current, (expected / 2).min(LISTED_MAX))?
        };
        let Some(listed) = listed else {
            return self.undo_each(present, &mut until_none(|| versions.next()), direction, f);
        };
        let changes = listed.iter(range, self.current).map(|(key, revision)| Ok((key, FirstChange::At(revision))));
        self.undo_each(present, &mut directed(changes, direction), direction, f)?;
        self.waiting.put(listed);
        Ok(())
    }

    /// Calls `f` with the pairs of `present` as they were before `changes`, until it returns false.
    fn undo_each(
        self,
        mut present: Scan<'_>,
        changes: &mut dyn Iterator<Item = Result<(Bytes, FirstChange)>>,
        direction: Direction,
        f: &mut dyn FnMut(Bytes, Record) -> Result<bool>,
    ) -> Result<()> {
        for merged in merge(until_none(|| present.next()), changes, direction) {
            let pair = match merged? {
                Merged::Stored(pair) => Some(pair),
                Merged::Changed { key, change, stored } => self.undo(&key, change, stored)?,
            };
            if let Some((key, record)) = pair
                && record.create_revision <= self.revision
                && !f(key, record)?
            {
                break;
            }
        }
        Ok(())
    }

    /// Returns the key with its record at the revision, or with a later record whose chain leads there.
    fn undo(self, key: &[u8], change: FirstChange, now: Option<(Bytes, Record)>) -> Result<Option<(Bytes, Record)>> {
        let replaced = match change {
            _ if now.as_ref().is_some_and(|(_, record)| record.mod_revision <= self.revision) => None,
            FirstChange::None => None,
            // A short record from a scan may share its memory with many versions that are not returned.
            FirstChange::Replaced(record) if record.len() <= SHORT_VALUE_MAX => Some(Bytes::copy_from_slice(&record)),
            FirstChange::Replaced(record) => Some(record),
            FirstChange::At(revision) => Some(replaced_at(self.view, key, revision)?),
            FirstChange::Unknown => replaced_after(self.view, &version_stem(key), self.revision)?,
        };
        let Some(replaced) = replaced else { return Ok(now) };
        Ok(decode(replaced)?.map(|record| (now.map_or_else(|| Bytes::copy_from_slice(key), |(key, _)| key), record)))
    }

    /// The number of keys in the range. The cost follows the changes since the revision or the size of the range, whichever is less.
    fn count(self, range: &StoreRange) -> Result<u64> {
        if let Some(count) = self.count_now(range)
            && let Some(growth) = self.growth(range, count / 4)?
        {
            return Ok(count.saturating_add_signed(-growth));
        }
        let mut count = 0;
        self.each_existing(range, Direction::Forward, usize::MAX, &mut |_, _| {
            count += 1;
            Ok(true)
        })?;
        Ok(count)
    }

    /// By how many keys the range has grown since the revision, unless the store has had more than `budget` changes.
    pub(crate) fn growth(self, range: &StoreRange, budget: u64) -> Result<Option<i64>> {
        let changed =
            ChangedKeys::new(self.revision, range.clone()).update(self.view, self.current, budget as usize)?;
        let Some(changed) = changed else { return Ok(None) };
        let mut growth = 0;
        for (key, revision) in changed.iter(range, self.current) {
            growth += i64::from(with_store_key(&key, |key| self.view.get(key))?.is_some());
            growth -= i64::from(!replaced_at(self.view, &key, revision)?.is_empty());
        }
        Ok(Some(growth))
    }

    fn count_now(self, range: &StoreRange) -> Option<u64> {
        self.view.count_keys(range.behind(None, Direction::Forward))
    }
}

/// Iterates over the keys of a range that have history. It also yields the unchanged ones, so that it never runs ahead of the page.
struct Versions<'a> {
    past: Past<'a>,
    range: StoreRange,
    direction: Direction,
    expected: usize,
    scan: Scan<'a>,
}

impl<'a> Versions<'a> {
    fn new(past: Past<'a>, range: StoreRange, direction: Direction, expected: usize) -> Self {
        let scan = Scan::new(past.view, range.clone(), direction, usize::MAX).expecting(expected);
        Self { past, range, direction, expected, scan }
    }

    fn next(&mut self) -> Result<Option<(Bytes, FirstChange)>> {
        let Some((stored, mut replaced)) = self.scan.next_pair()? else { return Ok(None) };
        let VersionKey { stem, mut revision } = VersionKey::of(&stored).ok_or_else(missing)?;
        let (is_forward, mut change) = (self.direction == Direction::Forward, FirstChange::None);
        for passed in 1.. {
            let is_later = revision > self.past.revision;
            if is_later && (!is_forward || matches!(change, FirstChange::None)) {
                change = FirstChange::Replaced(replaced);
            }
            if passed >= PASSED_MAX && self.scan.must_fetch() {
                if is_later != is_forward {
                    change = FirstChange::Unknown;
                }
                let rest = self.range.clone().behind_stem(stem, self.direction);
                *self = Self::new(self.past, rest, self.direction, self.expected);
                break;
            }
            let Some((key, value)) = self.scan.next_pair_if(|key| key.starts_with(stem))? else { break };
            (revision, replaced) = (VersionKey::of(&key).ok_or_else(missing)?.revision, value);
        }
        Ok(Some((VersionKey::into_user_key(stored), change)))
    }
}

/// Recent counts of ranges. The count at a revision never changes, so each page of a list derives its count from the previous page.
#[derive(Default)]
pub(crate) struct Counts(Mutex<VecDeque<Counted>>);

struct Counted {
    revision: u64,
    range: StoreRange,
    count: u64,
}

impl Counts {
    /// The number of keys that the range had.
    pub(crate) fn count(&self, past: Past<'_>, range: &StoreRange) -> Result<u64> {
        if range.is_empty() {
            return Ok(0);
        }
        let enclosing = lock(&self.0)
            .iter()
            .filter(|counted| counted.revision == past.revision)
            .filter(|counted| counted.range.extends(range))
            .min_by_key(|counted| (counted.count, counted.range != *range))
            .map(|counted| (counted.count, counted.range.without(range)));
        let count = match enclosing {
            Some((count, rest)) if rest.is_empty() => return Ok(count),
            Some((count, rest)) if past.count_now(&rest).is_some_and(|keys| keys < count / 2) => {
                count - past.count(&rest)?
            }
            _ => past.count(range)?,
        };
        self.remember(past.revision, range.clone(), count);
        Ok(count)
    }

    /// The count of exactly this range, if it is remembered.
    pub(crate) fn known(&self, revision: u64, range: &StoreRange) -> Option<u64> {
        let counts = lock(&self.0);
        counts.iter().rfind(|counted| counted.revision == revision && counted.range == *range).map(|found| found.count)
    }

    pub(crate) fn remember(&self, revision: u64, range: StoreRange, count: u64) {
        if range.bounds_len() <= COUNTED_BOUNDS_LEN_MAX {
            let mut counts = lock(&self.0);
            counts.retain(|counted| counted.revision != revision || counted.range != range);
            if counts.len() == COUNTS_MAX {
                counts.pop_front();
            }
            counts.push_back(Counted { revision, range, count });
        }
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_count_does_not_evict_the_others() {
        let (counts, all, part) = (Counts::default(), StoreRange::users(), StoreRange::of_keys(b"k", None));
        counts.remember(1, all.clone(), 10);
        counts.remember(2, part.clone(), 20);
        for _ in 0..COUNTS_MAX {
            counts.remember(2, all.clone(), 30);
        }
        let known = [counts.known(1, &all), counts.known(2, &part), counts.known(2, &all)];
        assert_eq!(known, [Some(10), Some(20), Some(30)]);
    }
}
