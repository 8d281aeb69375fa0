//! Presents the undo log as the pairs that were written to it, in key order.

use std::iter::successors;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange};

use super::UndoLog;
use super::keys::{self, LIST};
use super::pages::Value;
use crate::ordered_map::{GROUP, number};

/// A pair that has not been copied yet.
enum Found {
    Version(u64),
    /// The positions of a revision.
    List(Range<u64>),
}

impl Found {
    fn position(&self) -> u64 {
        let (Self::Version(position) | Self::List(Range { start: position, .. })) = self;
        *position
    }
}

impl UndoLog {
    pub(crate) fn value(&self, key: &[u8]) -> Option<Bytes> {
        let (prefix, revision) = keys::split(key).filter(|(_, revision)| !self.evicted.contains(revision))?;
        if prefix == LIST {
            let mut list = Vec::new();
            self.append_list(self.positions_of(revision, revision), &mut list);
            return (!list.is_empty()).then(|| list.into());
        }
        let position = self.newest_through(self.newest.number(prefix)?, revision)?;
        (self.pages.revision(position) == revision).then(|| match self.pages.version(position).1 {
            Value::Short(value) => Bytes::copy_from_slice(value),
            Value::Long(value) => value.clone(),
        })
    }

    pub(crate) fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Vec<(Bytes, Bytes)> {
        let chains = self.newest.slices(keys::stems_in(range));
        let chains = chains.filter_map(|(stem, newest)| Some((number(newest), keys::revisions_in(range, stem)?)));
        let lists = keys::revisions_in(range, LIST).into_iter().flat_map(|revisions| self.lists(revisions, direction));
        let is_kept = |found: &Found| self.evicted.is_empty() || !self.evicted.contains(&self.revision_of(found));
        let found: Vec<Found> = match direction {
            Direction::Forward => {
                let versions = chains.flat_map(|(newest, revisions)| self.oldest_first(newest, revisions));
                versions.map(Found::Version).chain(lists).filter(is_kept).take(limit).collect()
            }
            Direction::Backward => {
                let versions = chains.rev().flat_map(|(newest, revisions)| self.newest_first(newest, revisions));
                lists.chain(versions.map(Found::Version)).filter(is_kept).take(limit).collect()
            }
        };
        self.copy(&found)
    }

    /// The versions and the list of a revision, if the log has it.
    pub(super) fn pairs_of(&self, revision: u64) -> Vec<(Bytes, Bytes)> {
        let positions = self.positions_of(revision, revision);
        if positions.is_empty() || self.evicted.contains(&revision) {
            return Vec::new();
        }
        let found = positions.clone().map(Found::Version).chain([Found::List(positions)]);
        // One at a time, so that a long pair does not keep the memory of the others.
        found.flat_map(|found| self.copy(&[found])).collect()
    }

    /// The versions of the key whose newest version is at `newest`.
    fn newest_first(&self, newest: u64, revisions: RangeInclusive<u64>) -> impl Iterator<Item = u64> {
        let positions = successors(self.newest_through(newest, *revisions.end()), |at| self.pages.previous(*at));
        positions.take_while(move |at| self.pages.revision(*at) >= *revisions.start())
    }

    /// Links point backwards, so this keeps the path to the last version that it returned, and searches again from its last step.
    fn oldest_first(&self, newest: u64, revisions: RangeInclusive<u64>) -> impl Iterator<Item = u64> {
        let mut first = *revisions.start();
        let (mut next, mut path) = (self.newest_first(newest, revisions).next(), Vec::<u64>::new());
        std::iter::from_fn(move || {
            let mut position = next.take().or_else(|| path.pop())?;
            while let Some(earlier) = self.pages.step_back(position, first) {
                path.push(std::mem::replace(&mut position, earlier));
            }
            first = self.pages.revision(position).saturating_add(1);
            Some(position)
        })
    }

    /// The key's newest version with a revision of at most `last`.
    fn newest_through(&self, newest: u64, last: u64) -> Option<u64> {
        if self.pages.revision(newest) <= last {
            return Some(newest);
        }
        self.pages.previous(successors(Some(newest), |at| self.pages.step_back(*at, last + 1)).last()?)
    }

    fn lists(&self, revisions: RangeInclusive<u64>, direction: Direction) -> impl Iterator<Item = Found> {
        let mut rest = self.positions_of(*revisions.start(), *revisions.end());
        let step = if direction == Direction::Forward { Range::<u64>::next } else { Range::<u64>::next_back };
        std::iter::from_fn(move || {
            let first = step(&mut rest)?;
            let (revision, mut last) = (self.pages.revision(first), first);
            while step(&mut rest.clone()).is_some_and(|next| self.pages.revision(next) == revision) {
                last = step(&mut rest)?;
            }
            Some(Found::List(first.min(last)..first.max(last) + 1))
        })
    }

    fn revision_of(&self, found: &Found) -> u64 {
        self.pages.revision(found.position())
    }

    fn append_list(&self, positions: Range<u64>, list: &mut Vec<u8>) {
        positions.for_each(|position| keys::append_listed(self.pages.version(position).0, list));
    }

    /// As in a scan of the map, the keys of a group share one allocation, and its short values another.
    fn copy(&self, found: &[Found]) -> Vec<(Bytes, Bytes)> {
        let mut pairs = Vec::with_capacity(found.len());
        let (mut keys, mut values) = (Vec::<u8>::new(), Vec::<u8>::new());
        for group in found.chunks(GROUP) {
            // Old pages are not cached, and loads that follow each other directly overlap.
            for found in group {
                std::hint::black_box(self.pages.version(found.position()).0.first().copied());
            }
            let mut parts: [(usize, usize, Option<&Bytes>); GROUP] = [(0, 0, None); GROUP];
            for (found, (key_len, value_len, long)) in group.iter().zip(&mut parts) {
                let before = (keys.len(), values.len());
                match found {
                    Found::List(positions) => {
                        keys.extend_from_slice(LIST);
                        self.append_list(positions.clone(), &mut values);
                    }
                    Found::Version(position) => {
                        let (stem, value) = self.pages.version(*position);
                        keys.extend_from_slice(stem);
                        match value {
                            Value::Short(value) => values.extend_from_slice(value),
                            Value::Long(value) => *long = Some(value),
                        }
                    }
                }
                keys.extend_from_slice(&self.revision_of(found).to_be_bytes());
                (*key_len, *value_len) = (keys.len() - before.0, values.len() - before.1);
            }
            let [mut keys, mut values] =
                [&mut keys, &mut values].map(|buffer| Bytes::copy_from_slice(buffer.drain(..).as_slice()));
            pairs.extend(parts[..group.len()].iter().map(|&(key_len, value_len, long)| {
                (keys.split_to(key_len), long.cloned().unwrap_or_else(|| values.split_to(value_len)))
            }));
        }
        pairs
    }
}
