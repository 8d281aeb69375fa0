//! The in-memory index of the log: entry locations, term runs, memberships and the cache of the newest entries.
//!
//! Never does I/O. It uses eight bytes per entry, plus the cache, which is bounded in bytes. A purged segment leaves
//! the index before its file is removed or recycled. A reader that obtained the file earlier holds a reference to it,
//! and a referenced file is never recycled.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use d_engine_core::{Entry, EntryKind, LogId, LogSummary, Membership, Result};

use crate::format::batch::{Body, Change};
use crate::format::seal::{Pack, Seal, Span};
use crate::log::cache::{Cached, EntryCache};
use crate::vfs::VfsFile;

/// A segment and the locations of its entries.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) sequence: u64,
    pub(crate) file: Arc<dyn VfsFile>,
    /// The end offset of the valid data, or 0 while this is the last segment.
    pub(crate) end: u64,
    /// A read has found damage in it, so its file is set aside instead of being removed.
    pub(crate) is_damaged: bool,
    /// Index of its first entry, or of the next one if it has none.
    first: u64,
    spans: Vec<Span>,
    packs: Vec<Pack>,
}

impl Segment {
    /// Whether the file is at most `max` bytes long. A segment that was enlarged for an oversized batch may not be.
    pub(crate) fn is_short(&self, max: u64) -> bool {
        self.file.len().is_ok_and(|len| len <= max)
    }

    fn next(&self) -> u64 {
        self.first + self.spans.len() as u64
    }
}

/// The location of consecutive entries in one segment.
#[derive(Debug)]
pub(crate) struct Stored<'a> {
    pub(crate) sequence: u64,
    pub(crate) file: &'a Arc<dyn VfsFile>,
    pub(crate) packs: &'a [Pack],
    /// The spans of the requested entry and all later ones in the segment.
    pub(crate) spans: &'a [Span],
}

/// The index of the log. The segments hold contiguous indexes, and the first few may be at or below the purge boundary.
#[derive(Debug)]
pub(crate) struct LogIndex {
    /// The purge boundary. During replay, this is the id that precedes the first segment.
    floor: LogId,
    segments: VecDeque<Segment>,
    runs: Vec<LogId>,
    memberships: Vec<Entry>,
    cache: EntryCache,
}

impl LogIndex {
    pub(crate) fn new(floor: LogId, tail_bytes_max: usize) -> Self {
        Self {
            floor,
            segments: VecDeque::new(),
            runs: Vec::new(),
            memberships: Vec::new(),
            cache: EntryCache::new(tail_bytes_max),
        }
    }

    pub(crate) fn purged(&self) -> LogId {
        self.floor
    }

    pub(crate) fn next_index(&self) -> u64 {
        self.segments.back().map_or(self.floor.index + 1, Segment::next)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.next_index() - 1
    }

    /// The index and term of the last entry, or of the purge boundary. The term is `None` if the entry's segment was
    /// purged.
    pub(crate) fn last(&self) -> (u64, Option<u64>) {
        let index = self.last_index();
        (index, self.term(index))
    }

    /// The term at `index`.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        if index > self.last_index() {
            return None;
        }
        match self.runs.partition_point(|run| run.index <= index).checked_sub(1) {
            Some(run) => Some(self.runs[run].term),
            None => (index == self.floor.index).then_some(self.floor.term),
        }
    }

    /// Summarises the log.
    ///
    /// # Errors
    /// `Corrupt` or `Unsupported` if a membership cannot be decoded.
    pub(crate) fn summary(&self) -> Result<LogSummary> {
        let mut summary = LogSummary::new(self.floor);
        let (last, term) = self.last();
        summary.last = LogId::new(term.unwrap_or(0), last);
        summary.runs.clone_from(&self.runs);
        for entry in &self.memberships {
            summary.memberships.push((entry.index, Membership::decode(&entry.data)?));
        }
        Ok(summary)
    }

    /// The first index stored in the segments, including purged entries.
    pub(crate) fn first_stored(&self) -> u64 {
        self.segments.front().map_or(self.next_index(), |segment| segment.first)
    }

    /// Adds a new last segment. The previous one ends at `previous_end`.
    pub(crate) fn push_segment(&mut self, sequence: u64, file: Arc<dyn VfsFile>, previous_end: u64) {
        let first = self.next_index();
        if let Some(last) = self.segments.back_mut() {
            last.end = previous_end;
            last.spans.shrink_to_fit();
            last.packs.shrink_to_fit();
        }
        let (spans, packs) = (Vec::new(), Vec::new());
        self.segments.push_back(Segment { sequence, file, end: 0, is_damaged: false, first, spans, packs });
    }

    pub(crate) fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.segments.iter()
    }

    /// Marks a segment as damaged and returns the indexes of its live entries, or `None` if the segment was purged.
    pub(crate) fn mark_damaged(&mut self, sequence: u64) -> Option<RangeInclusive<u64>> {
        let segment = self.segments.iter_mut().find(|segment| segment.sequence == sequence)?;
        segment.is_damaged = true;
        Some(segment.first.max(self.floor.index + 1)..=segment.next() - 1)
    }

    /// Builds the seal of the last segment, which ends at `end`. For entries before `purged`, it records only their
    /// locations.
    pub(crate) fn seal(&self, end: u64, purged: LogId) -> Option<Seal> {
        let segment = self.segments.back()?;
        let first = segment.first;
        let mut runs: Vec<LogId> = Vec::new();
        if !segment.spans.is_empty() {
            // The purge boundary may be in this segment, and recovery compares its term with the seal's.
            runs.extend((purged.index >= first).then_some(purged));
            for run in self.runs_of(first, u64::MAX) {
                if runs.last().is_none_or(|last| last.term != run.term) {
                    runs.push(LogId::new(run.term, run.index.max(first)));
                }
            }
        }
        let members = &self.memberships[self.memberships.partition_point(|entry| entry.index < first)..];
        Some(Seal {
            sequence: segment.sequence,
            end,
            first,
            runs,
            memberships: members.iter().map(|entry| entry.index).collect(),
            packs: segment.packs.clone(),
            spans: segment.spans.clone(),
        })
    }

    /// Fills the last segment, which must be empty, from its seal. Its membership entries are added separately with
    /// [`LogIndex::push_membership`].
    pub(crate) fn apply_seal(&mut self, seal: Seal) {
        self.truncate(seal.first);
        let Some(segment) = self.segments.back_mut() else { return };
        debug_assert_eq!(
            (segment.first, segment.spans.len()),
            (seal.first, 0),
            "a seal record must be applied to an empty segment index"
        );
        segment.spans = seal.spans;
        segment.packs = seal.packs;
        for run in seal.runs {
            if self.runs.last().is_none_or(|last| last.term != run.term) {
                self.runs.push(run);
            }
        }
    }

    pub(crate) fn push_membership(&mut self, entry: &Entry) {
        self.memberships.push(copy(entry));
    }

    /// Applies a change whose data is at `body` in the last segment. Caches the entries if `keep` is set.
    pub(crate) fn apply(&mut self, change: Change, body: Body, keep: bool) {
        if let Some(from) = change.truncate_from {
            self.truncate(from);
        }
        let Some(segment) = self.segments.back_mut() else {
            debug_assert!(change.entries.is_empty(), "entries must be added to an existing segment");
            return;
        };
        let mut offset = body.offset;
        if let (Some(packed), Some(first)) = (body.packed, change.entries.first()) {
            let entries = change.entries.len() as u32;
            segment.packs.push(Pack { first: first.index, entries, offset: offset as u32, packed });
            offset = 0;
        }
        reserve(&mut segment.spans, change.entries.len());
        for entry in &change.entries {
            debug_assert_eq!(
                entry.index,
                segment.first + segment.spans.len() as u64,
                "new entries must be contiguous with the log"
            );
            let len = entry.encoded_len();
            segment.spans.push(Span { offset: offset as u32, len: len as u32 });
            offset += len as u64;
            if self.runs.last().is_none_or(|run| run.term != entry.term) {
                self.runs.push(entry.id());
            }
            if entry.kind == EntryKind::Membership {
                self.memberships.push(copy(entry));
            }
        }
        if keep {
            self.cache.push(change.entries);
        }
    }

    fn truncate(&mut self, from: u64) {
        for segment in self.segments.iter_mut().rev() {
            segment.packs.truncate(segment.packs.partition_point(|pack| pack.first < from));
            if segment.first >= from {
                segment.spans.clear();
                segment.first = from;
            } else {
                segment.spans.truncate((from - segment.first) as usize);
                if let Some(pack) = segment.packs.last_mut() {
                    // The compressed batch may include truncated entries.
                    pack.entries = pack.entries.min((from - pack.first).try_into().unwrap_or(u32::MAX));
                }
                break;
            }
        }
        self.runs.truncate(self.runs.partition_point(|run| run.index < from));
        self.memberships.truncate(self.memberships.partition_point(|entry| entry.index < from));
        self.cache.truncate(from);
    }

    /// The number of leading segments that have no entries after `boundary`. The last segment is never counted.
    pub(crate) fn dead_segments(&self, boundary: u64) -> usize {
        let followers = self.segments.iter().skip(1);
        followers.take_while(|segment| segment.first <= boundary.saturating_add(1)).count()
    }

    /// The sequence number of the first segment that a purge up to `boundary` keeps.
    pub(crate) fn first_live_sequence(&self, boundary: u64) -> Option<u64> {
        self.segments.get(self.dead_segments(boundary)).map(|segment| segment.sequence)
    }

    /// Advances the purge boundary, and removes the segments before it. Returns them, oldest first.
    pub(crate) fn purge(&mut self, up_to: LogId) -> Vec<Segment> {
        let dead = self.dead_segments(up_to.index);
        let removed = self.segments.drain(..dead).collect();
        let next = up_to.index + 1;
        let covering = self.runs.partition_point(|run| run.index <= next);
        self.runs.drain(..covering.saturating_sub(1));
        if next >= self.next_index() {
            self.runs.clear();
        } else if let Some(run) = self.runs.first_mut() {
            run.index = run.index.max(next);
        }
        self.memberships.drain(..self.memberships.partition_point(|entry| entry.index <= up_to.index));
        self.cache.purge(up_to.index);
        self.floor = up_to;
        removed
    }

    /// Clears the index, so that the log starts after `floor`. Returns the old segments, oldest first.
    pub(crate) fn restart(&mut self, floor: LogId) -> Vec<Segment> {
        let fresh = Self { cache: self.cache.emptied(), ..Self::new(floor, 0) };
        std::mem::replace(self, fresh).segments.into()
    }

    /// The cache of the newest entries.
    pub(crate) fn cache(&self) -> &EntryCache {
        &self.cache
    }

    /// Takes the entries evicted from the cache, to be freed on the background thread.
    pub(crate) fn take_removed(&mut self) -> Vec<Cached> {
        self.cache.take_removed()
    }

    /// The location on disk of the entry at `index`, and of the later entries in its segment.
    pub(crate) fn locate(&self, index: u64) -> Option<Stored<'_>> {
        let segment = self.segments.partition_point(|segment| segment.first <= index).checked_sub(1)?;
        // An empty segment has the same first index as its successor, so the last match is the one with the entries.
        let Segment { sequence, file, first, spans, packs, .. } = &self.segments[segment];
        let spans = spans.get((index - first) as usize..).filter(|spans| !spans.is_empty())?;
        Some(Stored { sequence: *sequence, file, packs, spans })
    }

    /// The distance on disk from the end of the entry before the range to the end of its last entry. `None` if entries are compressed.
    ///
    /// `length` returns the length of a sealed segment, whose unused end counts towards the next entry.
    pub(crate) fn disk_bytes(&self, range: RangeInclusive<u64>, length: impl Fn(&Segment) -> u64) -> Option<u64> {
        let (first, last) = ((*range.start()).max(self.floor.index + 1), (*range.end()).min(self.last_index()));
        if first > last {
            return Some(0);
        }
        let skipped = self.segments.partition_point(|segment| segment.next() < first);
        let bytes = |segment: &Segment| {
            let end_of = |index: u64| {
                let span = segment.spans.get(index.checked_sub(segment.first)? as usize)?;
                Some(u64::from(span.offset) + u64::from(span.len))
            };
            let (from, to) = (end_of(first - 1).unwrap_or(0), end_of(last).unwrap_or_else(|| length(segment)));
            segment.packs.is_empty().then_some(to.saturating_sub(from))
        };
        self.segments.range(skipped..).take_while(|segment| segment.first <= last).map(bytes).sum()
    }

    /// The term runs that cover indexes `first..=last`.
    pub(crate) fn runs_of(&self, first: u64, last: u64) -> &[LogId] {
        let begin = self.runs.partition_point(|run| run.index <= first).saturating_sub(1);
        &self.runs[begin..self.runs.partition_point(|run| run.index <= last).max(begin)]
    }
}

/// Copies the entry, because its bytes may be a slice that would keep a whole segment in memory.
fn copy(entry: &Entry) -> Entry {
    Entry::new(entry.index, entry.term, entry.kind, &entry.data)
}

/// Grows the vector by an eighth instead of doubling it, because the index of a log can be large.
fn reserve(spans: &mut Vec<Span>, more: usize) {
    if spans.capacity() - spans.len() < more {
        spans.reserve_exact(more.max(spans.len() / 8).max(64));
    }
}
