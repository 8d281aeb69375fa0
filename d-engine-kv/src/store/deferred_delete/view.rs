//! A point-in-time view of a store, as it will be once its pending removals are complete.

use std::ops::Bound;

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange, KvView, Result, WriteBatch};

use crate::format::layout::{Place, StoreRange, VersionKey, is_user_key, store_key, version_key, version_stem};
use crate::format::record::Record;
use crate::store::page::{Page, PageBudget};
use crate::store::removal::{REMOVALS_KEY, Removal};
use crate::store::scan::Scan;

pub(crate) struct SweptView<'a> {
    stored: &'a dyn KvView,
    pub(super) removals: Vec<Removal>,
}

impl<'a> SweptView<'a> {
    pub(crate) fn new(stored: &'a dyn KvView) -> Result<Self> {
        Ok(Self { stored, removals: Removal::load(stored)? })
    }

    /// If `key` belongs to a deleted record that is still stored, adds the writes that remove the record, and returns its length.
    pub(super) fn remove_hidden(&self, key: &Bytes, batch: &mut WriteBatch) -> Result<usize> {
        let user_key = match (Place::of(key), VersionKey::of(key)) {
            (Some(Place::User), _) => key.slice(1..),
            (Some(Place::Leased { key: user_key, .. }), _) => key.slice_ref(user_key),
            // The other versions of a key do not depend on its deleted record.
            (_, Some(version)) if self.removals.iter().any(|removal| removal.revision == version.revision) => {
                VersionKey::into_user_key(key.clone())
            }
            _ => return Ok(0),
        };
        let Some((removal, record)) = self.deleted(&user_key)? else { return Ok(0) };
        if VersionKey::of(key).is_some_and(|version| version.revision != removal.revision) {
            return Ok(0);
        }
        let len = record.bytes().len();
        removal.remove(store_key(&user_key), record, batch);
        Ok(len)
    }

    /// The stored record of a key and the removal that deleted it, if there is one.
    fn deleted(&self, user_key: &[u8]) -> Result<Option<(&Removal, Record)>> {
        if !self.removals.iter().any(|removal| removal.covers(user_key)) {
            return Ok(None);
        }
        let record = self.stored.get(&store_key(user_key))?.map(Record::decode).transpose()?;
        Ok(record.and_then(|record| Some((self.removal_of(user_key, &record)?, record))))
    }

    fn removal_of(&self, user_key: &[u8], record: &Record) -> Option<&Removal> {
        self.removals.iter().find(|removal| removal.matches(user_key, record))
    }

    fn is_hidden(&self, key: &[u8], value: &Bytes) -> Result<bool> {
        Ok(match Place::of(key) {
            Some(Place::User) => self.removal_of(&key[1..], &Record::decode(value.clone())?).is_some(),
            Some(Place::Leased { key, .. }) => self.deleted(key)?.is_some(),
            _ => key == REMOVALS_KEY,
        })
    }

    /// Returns the first stored pairs in `start..end` that are not hidden.
    fn scan_stored(
        &self,
        [mut start, mut end]: [Bytes; 2],
        budget: PageBudget,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let open = |start: &Bytes, end: &Bytes| {
            Scan::new(self.stored, StoreRange::new(start.clone(), end.clone()), direction, usize::MAX)
        };
        let mut scan = open(&start, &end);
        let mut found = Page::new(budget);
        while !found.is_full()
            && let Some((key, value)) = scan.next_pair()?
        {
            if !self.is_hidden(&key, &value)? {
                found.push((key, value));
            } else if is_user_key(&key)
                && let covering = self.removals.iter().filter(|removal| removal.covers(&key[1..]))
                && let Some([from, to]) = covering.rev().find_map(|removal| removal.deleted_around(&key[1..]))
            {
                match direction {
                    Direction::Forward => start = to,
                    Direction::Backward => end = from,
                }
                scan = open(&start, &end);
            }
        }
        Ok(found.into_pairs())
    }

    /// Returns the first earlier records in `start..end` that `removal` has yet to move to the history.
    fn scan_versions(
        &self,
        removal: &Removal,
        [start, end]: [&Bytes; 2],
        budget: PageBudget,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let version = |user_key: &[u8]| version_key(version_stem(user_key), removal.revision);
        let (lowest, highest) = (version(&removal.first), version(&removal.last));
        if *end <= lowest || *start > highest {
            return Ok(Vec::new());
        }
        let first = if *start <= lowest { removal.first.to_vec() } else { user_key_near(start) };
        let last = if *end > highest { removal.last.to_vec() } else { user_key_near(end) };
        let mut records = removal.candidates(self.stored, &first, &last, direction);
        let mut found = Page::new(budget);
        while !found.is_full()
            && let Some((key, record)) = records.next()?
        {
            if self.removal_of(&key[1..], &record).is_some_and(|found| std::ptr::eq(found, removal))
                && let key = version(&key[1..])
                && (start..end).contains(&&key)
            {
                found.push((key, record.into_bytes()));
            }
        }
        Ok(found.into_pairs())
    }

    /// Whether the range is stored as readers see it.
    fn is_unaffected(&self, range: KeyRange<'_>) -> bool {
        let [start, end] = bounds(range);
        let overlaps = |removal: &Removal| start <= store_key(&removal.last) && store_key(&removal.first) < end;
        let [users_start, users_end] = bounds(StoreRange::users().behind(None, Direction::Forward));
        users_start <= start && end <= users_end && !self.removals.iter().any(overlaps)
    }
}

/// Returns the user key that a bound among the earlier records starts with. The earlier records of lower keys are below the
/// bound, and those of higher keys are above it.
fn user_key_near(bound: &[u8]) -> Vec<u8> {
    let (mut key, mut escaped) = (Vec::new(), &bound[1..]);
    while let [byte @ 0, 0xff, rest @ ..] | [byte @ 1..=0xff, rest @ ..] = escaped {
        key.push(*byte);
        escaped = rest;
    }
    key
}

/// Converts a range to an inclusive start and an exclusive end.
fn bounds(range: KeyRange<'_>) -> [Bytes; 2] {
    let after = |key: &[u8]| Bytes::from([key, &[0]].concat());
    let start = match range.start {
        Bound::Included(key) => Bytes::copy_from_slice(key),
        Bound::Excluded(key) => after(key),
        Bound::Unbounded => Bytes::new(),
    };
    let end = match range.end {
        Bound::Included(key) => after(key),
        Bound::Excluded(key) => Bytes::copy_from_slice(key),
        // No key of the layout has this prefix.
        Bound::Unbounded => Bytes::from_static(&[0xff]),
    };
    [start, end]
}

#[deny(clippy::missing_trait_methods, reason = "a default method would hide the view's own")]
impl KvView for SweptView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        if let Some(value) = self.stored.get(key)? {
            return Ok((!self.is_hidden(key, &value)?).then_some(value));
        }
        let Some(version) = VersionKey::of(key) else { return Ok(None) };
        let deleted = self.deleted(&VersionKey::into_user_key(Bytes::copy_from_slice(key)))?;
        let moved = deleted.filter(|(removal, _)| removal.keeps_history && removal.revision == version.revision);
        Ok(moved.map(|(_, record)| record.into_bytes()))
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.scan_within(range, limit, usize::MAX, direction)
    }

    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let budget = PageBudget::new(limit, bytes);
        let [mut start, mut end] = bounds(range);
        let mut found = self.scan_stored([start.clone(), end.clone()], budget, direction)?;
        let mut last = budget.last_if_full(&found).cloned();
        // Nearest first, so that a full page excludes the other removals before their records are read.
        let mut removals: Vec<_> = self.removals.iter().filter(|removal| removal.keeps_history).collect();
        removals.sort_by(|one, other| match direction {
            Direction::Forward => one.first.cmp(&other.first),
            Direction::Backward => other.last.cmp(&one.last),
        });
        for removal in removals {
            match (last.take(), direction) {
                (None, _) => {}
                (Some(last), Direction::Forward) => end = last,
                (Some(last), Direction::Backward) => start = last,
            }
            let versions = self.scan_versions(removal, [&start, &end], budget, direction)?;
            if !versions.is_empty() {
                found = Page::union(found, versions, budget, direction)?.into_pairs();
                last = budget.last_if_full(&found).cloned();
            }
        }
        Ok(found)
    }

    fn count_keys(&self, range: KeyRange<'_>) -> Option<u64> {
        self.is_unaffected(range).then(|| self.stored.count_keys(range))?
    }

    fn visit_pairs(&self, range: KeyRange<'_>, f: &mut dyn FnMut(&[u8], &[u8])) -> bool {
        self.is_unaffected(range) && self.stored.visit_pairs(range, f)
    }
}
