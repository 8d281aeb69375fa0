//! The undo log: the history of whole revisions, appended at one end and removed at the other.
//!
//! An ordered map would insert two pairs for each change, one of them at a random place, and later delete both. The log appends the
//! version, overwrites one number in its index, and derives the revision's list when it is read.

pub(crate) mod keys;
mod pages;
mod read;

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use d_engine_core::WriteOp;

use crate::OrderedMap;
use crate::ordered_map::{GROUP, Numbers};
use keys::LIST;
use pages::{Pages, SPAN_MAX, STEM_LEN_MAX};

/// Larger revisions are not accepted, because they are removed in parts, and evicting them would take too long.
const VERSIONS_PER_REVISION_MAX: usize = 1_024;

#[derive(Debug, Clone, Default)]
pub(crate) struct UndoLog {
    pages: Pages,
    /// The position of the newest version of each stem. It includes deleted keys, and gives scans their order.
    newest: OrderedMap,
    /// Revisions that are no longer part of the log. Their versions stay in the pages until they are the oldest.
    evicted: BTreeSet<u64>,
}

/// A version that a batch writes.
struct Version<'a> {
    stem: &'a [u8],
    revision: u64,
    value: &'a Bytes,
}

impl UndoLog {
    pub(crate) fn is_empty(&self) -> bool {
        self.pages.positions().is_empty()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.pages.memory_bytes() + self.newest.memory_bytes()
    }

    /// Applies the leading operations that write whole revisions, in ascending order and above `floor`. Returns their number.
    pub(crate) fn append(&mut self, ops: &[WriteOp], floor: u64) -> usize {
        let (positions, mut last) = (self.pages.positions(), floor.max(self.pages.last_revision()));
        if positions.end - positions.start + ops.len() as u64 > SPAN_MAX {
            return 0;
        }
        let (mut first, mut count) = (self.first_revision(), 0);
        while let Some((revision, len)) = whole_revision(&ops[count..], last)
            && revision - *first.get_or_insert(revision) < SPAN_MAX
        {
            (last, count) = (revision, count + len);
        }
        let mut versions = Vec::with_capacity(count / 2);
        versions.extend(ops[..count].iter().filter_map(Version::of));
        for group in versions.chunks(GROUP) {
            let mut newest = Numbers::prefetch(&mut self.newest, group.iter().map(|version| version.stem));
            self.pages.prefetch(newest.likely_values().into_iter().flatten());
            for (at, &Version { stem, revision, value }) in group.iter().enumerate() {
                newest.update(at, stem, |previous| Some(self.pages.push(stem, revision, value, previous)));
            }
        }
        count
    }

    /// Applies the leading operations that delete the oldest revisions, in the order in which they were written. Returns their number.
    pub(crate) fn remove_oldest(&mut self, ops: &[WriteOp], taken: &mut Vec<Bytes>) -> usize {
        let deletes = |at: usize, prefix: &[u8], revision: u64| matches!(ops.get(at), Some(WriteOp::Delete(key)) if keys::split(key) == Some((prefix, revision)));
        let (mut rest, mut count) = (self.pages.positions(), 0);
        while !rest.is_empty() {
            let revision = self.pages.revision(rest.start);
            let own = rest.clone().take_while(|position| self.pages.revision(*position) == revision);
            if !self.evicted.remove(&revision) {
                let prefixes = own.clone().map(|position| self.pages.version(position).0);
                let mut prefixes = prefixes.chain([LIST]);
                match prefixes.try_fold(count, |at, prefix| deletes(at, prefix, revision).then_some(at + 1)) {
                    Some(end) => count = end,
                    None => break,
                }
            }
            rest.start += own.count() as u64;
        }
        // Only keys that lose their last version leave the index.
        let newest: Vec<u64> =
            (self.pages.positions().start..rest.start).filter(|at| self.pages.is_newest(*at)).collect();
        for group in newest.chunks(GROUP) {
            let stems = group.iter().map(|position| self.pages.version(*position).0);
            let mut index = Numbers::prefetch(&mut self.newest, stems.clone());
            stems.enumerate().for_each(|(at, stem)| index.update(at, stem, |_| None));
        }
        self.newest.tidy();
        self.pages.remove_before(rest.start, taken);
        count
    }

    /// Removes a revision from anywhere in the log, and returns its pairs.
    pub(crate) fn evict(&mut self, revision: u64) -> Vec<(Bytes, Bytes)> {
        let pairs = self.pairs_of(revision);
        if !pairs.is_empty() {
            self.evicted.insert(revision);
            self.remove_oldest(&[], &mut Vec::new());
        }
        pairs
    }

    fn first_revision(&self) -> Option<u64> {
        self.pages.positions().next().map(|position| self.pages.revision(position))
    }

    /// The versions of the revisions from `first` to `last`.
    fn positions_of(&self, first: u64, last: u64) -> Range<u64> {
        let start = first.checked_sub(1).map_or(self.pages.positions().start, |before| self.pages.first_above(before));
        start..self.pages.first_above(last)
    }
}

impl<'a> Version<'a> {
    fn of(op: &'a WriteOp) -> Option<Self> {
        let WriteOp::Put(key, value) = op else { return None };
        let (stem, revision) = keys::split(key)?;
        (stem != LIST && stem.len() <= STEM_LEN_MAX).then_some(Self { stem, revision, value })
    }
}

/// Returns the revision and the number of its operations, if `ops` begins with distinct versions of one revision above `floor`, followed
/// by the list of exactly their keys.
fn whole_revision(ops: &[WriteOp], floor: u64) -> Option<(u64, usize)> {
    let revision = Some(Version::of(ops.first()?)?.revision).filter(|revision| *revision > floor)?;
    let versions = ops.iter().take(VERSIONS_PER_REVISION_MAX).map_while(Version::of);
    let stems = versions.take_while(|version| version.revision == revision).map(|version| version.stem);
    let count = stems.clone().count();
    let WriteOp::Put(key, list) = ops.get(count)? else { return None };
    let is_whole = keys::split(key) == Some((LIST, revision))
        && stems.clone().try_fold(&list[..], keys::strip_listed)?.is_empty()
        && (count == 1 || stems.collect::<BTreeSet<&[u8]>>().len() == count);
    is_whole.then_some((revision, count + 1))
}
