//! A queue of versions in revision order, stored in pages that views share.
//!
//! Each version has a *position*, which never changes. It links to the previous version of its key, and to an earlier one. The
//! lengths of those skips form a skew-binary number (Myers, "An applicative random-access stack"), so a search among a key's n
//! versions takes O(log n) steps.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::SHORT_VALUE_MAX;

const PAGE_LEN: usize = if cfg!(test) { 4 } else { 64 };
pub(super) const STEM_LEN_MAX: usize = u8::MAX as usize;
/// The limit on the number of versions and on the distance between their revisions, both of which a slot stores in 32 bits.
pub(super) const SPAN_MAX: u64 = 1 << 31;
/// The reference count and allocator headers of a long value.
const LONG_OVERHEAD: usize = 96;
/// A full page shrinks only to a multiple of this size, so that a new page fits where an old one was freed.
const ALLOCATION_STEP: usize = 256;

const _: () = assert!(PAGE_LEN <= u64::BITS as usize, "each version needs a bit");
const _: () = assert!(PAGE_LEN * (STEM_LEN_MAX + SHORT_VALUE_MAX) <= u16::MAX as usize, "offsets must fit in a slot");

#[derive(Debug, Clone, Default)]
pub(super) struct Pages {
    pages: VecDeque<Arc<Page>>,
    /// For each page, one bit per version that is no longer its key's newest. Inside a page, setting one could copy the page.
    superseded: VecDeque<u64>,
    positions: Range<u64>,
    last_revision: u64,
    bytes: usize,
}

#[derive(Debug, Clone)]
struct Page {
    slots: [Slot; PAGE_LEN],
    /// The stem of each version, followed by its value if that is short.
    bytes: Vec<u8>,
    /// The long values by slot, which are never copied.
    long: Vec<Bytes>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Slot {
    /// The low half of the revision.
    revision: u32,
    /// Distances to the linked versions; 0 for none.
    previous: u32,
    skip: u32,
    /// Where the version ends in [`Page::bytes`].
    end: u16,
    stem_len: u8,
    /// `skip` goes back `2^(level + 1) - 1` versions of the key.
    level: u8,
}

pub(super) enum Value<'a> {
    Short(&'a [u8]),
    Long(&'a Bytes),
}

impl Pages {
    pub(super) fn positions(&self) -> Range<u64> {
        self.positions.clone()
    }

    pub(super) fn last_revision(&self) -> u64 {
        self.last_revision
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Appends a version, and returns its position. `previous` is the position of the newest version with this stem.
    pub(super) fn push(&mut self, stem: &[u8], revision: u64, value: &Bytes, previous: Option<u64>) -> u64 {
        let (skip, level) = match previous.and_then(|previous| Some((self.slot(previous).level, self.skip(previous)?)))
        {
            Some((level, skipped_to)) if self.slot(skipped_to).level == level => (self.skip(skipped_to), level + 1),
            _ => (previous, 0),
        };
        if let Some((number, at)) = previous.map(|previous| self.locate(previous)) {
            self.superseded[number] |= 1 << at;
        }
        let position = self.positions.end;
        let (number, at) = self.locate(position);
        if at == 0 {
            let bytes = Vec::with_capacity(self.pages.back().map_or(0, |page| page.bytes.capacity()));
            self.superseded.push_back(0);
            self.pages.push_back(Arc::new(Page { slots: [Slot::default(); PAGE_LEN], bytes, long: Vec::new() }));
            self.bytes += size_of::<Page>();
        }
        let page = Arc::make_mut(&mut self.pages[number]);
        page.bytes.extend_from_slice(stem);
        if value.len() > SHORT_VALUE_MAX {
            page.long.resize(at, Bytes::new());
            page.long.push(value.clone());
            self.bytes += LONG_OVERHEAD;
        } else {
            page.bytes.extend_from_slice(value);
        }
        let [previous, skip] = [previous, skip].map(|link| link.map_or(0, |link| (position - link) as u32));
        let (end, stem_len) = (page.bytes.len() as u16, stem.len() as u8);
        page.slots[at] = Slot { revision: revision as u32, previous, skip, end, stem_len, level };
        if at + 1 == PAGE_LEN {
            page.bytes.shrink_to(page.bytes.len().next_multiple_of(ALLOCATION_STEP));
        }
        self.bytes += stem.len() + value.len();
        (self.positions.end, self.last_revision) = (position + 1, revision);
        position
    }

    /// Removes the versions before `end`. Their long values go to `taken`, since they are slow to free.
    pub(super) fn remove_before(&mut self, end: u64, taken: &mut Vec<Bytes>) {
        while self.positions.start < end {
            let (_, at) = self.locate(self.positions.start);
            let page = &mut self.pages[0];
            if let Some(long) = page.long.get(at).filter(|long| !long.is_empty()) {
                self.bytes -= long.len() + LONG_OVERHEAD;
                taken.push(std::mem::take(&mut Arc::make_mut(page).long[at]));
            }
            if at + 1 == PAGE_LEN {
                self.bytes -= size_of::<Page>() + page.bytes.len();
                self.pages.pop_front();
                self.superseded.pop_front();
            }
            self.positions.start += 1;
        }
    }

    /// Whether no later version has the same stem.
    pub(super) fn is_newest(&self, position: u64) -> bool {
        let (number, at) = self.locate(position);
        self.superseded[number] & 1 << at == 0
    }

    pub(super) fn revision(&self, position: u64) -> u64 {
        self.last_revision - u64::from((self.last_revision as u32).wrapping_sub(self.slot(position).revision))
    }

    /// Returns the stem and the value of a version.
    pub(super) fn version(&self, position: u64) -> (&[u8], Value<'_>) {
        let (number, at) = self.locate(position);
        let page = &self.pages[number];
        let (start, slot) = (at.checked_sub(1).map_or(0, |before| page.slots[before].end), page.slots[at]);
        let (stem, short) = page.bytes[start.into()..slot.end.into()].split_at(slot.stem_len.into());
        (stem, page.long.get(at).filter(|long| !long.is_empty()).map_or(Value::Short(short), Value::Long))
    }

    /// The first position with a revision above `revision`, or the end.
    pub(super) fn first_above(&self, revision: u64) -> u64 {
        let Range { mut start, mut end } = self.positions;
        if start == end || revision < self.revision(start) {
            return start;
        }
        while start < end {
            let middle = start.midpoint(end);
            if self.revision(middle) <= revision { start = middle + 1 } else { end = middle }
        }
        start
    }

    /// Returns the earliest of the linked versions whose revision is at least `first`.
    pub(super) fn step_back(&self, position: u64, first: u64) -> Option<u64> {
        [self.skip(position), self.previous(position)].into_iter().flatten().find(|link| self.revision(*link) >= first)
    }

    pub(super) fn previous(&self, position: u64) -> Option<u64> {
        self.follow(position, self.slot(position).previous)
    }

    fn skip(&self, position: u64) -> Option<u64> {
        self.follow(position, self.slot(position).skip)
    }

    /// Loads what [`push`](Self::push) reads about these previous versions, so that the cache misses overlap.
    pub(super) fn prefetch(&self, previous: impl Iterator<Item = u64> + Clone) {
        std::hint::black_box(previous.clone().fold(0, |all, position| all | self.slot(position).level));
        std::hint::black_box(
            previous.filter_map(|position| self.skip(position)).fold(0, |all, to| all | self.slot(to).level),
        );
    }

    fn follow(&self, position: u64, distance: u32) -> Option<u64> {
        Some(position - u64::from(distance)).filter(|link| distance > 0 && *link >= self.positions.start)
    }

    fn slot(&self, position: u64) -> &Slot {
        let (number, at) = self.locate(position);
        &self.pages[number].slots[at]
    }

    fn locate(&self, position: u64) -> (usize, usize) {
        let len = PAGE_LEN as u64;
        ((position / len - self.positions.start / len) as usize, (position % len) as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_version_of_a_hot_key_is_a_few_steps_away_while_old_ones_are_removed() {
        let (mut pages, mut newest) = (Pages::default(), None);
        for revision in 0..250_000u64 {
            newest = Some(pages.push(b"stem", revision, &Bytes::new(), newest));
            pages.remove_before(revision.saturating_sub(100_000), &mut Vec::new());
        }
        for revision in pages.positions().step_by(97) {
            let path: Vec<_> = std::iter::successors(newest, |at| pages.step_back(*at, revision)).collect();
            assert!(path.last() == Some(&revision) && path.len() < 60, "{revision}: {path:?}");
        }
    }
}
