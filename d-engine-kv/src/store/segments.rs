//! The user keys of one revision, divided into ranges whose numbers of keys are known.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::{Direction, KvView, Reader, Result};

use crate::format::layout::StoreRange;
use crate::store::scan::Scan;

/// The smallest target for the number of keys in a segment, and the most keys that one split moves.
pub(crate) const TARGET_KEYS_MIN: u64 = 1_024;
/// The target grows with the store, so that there are at most twice as many segments, and bytes in their starts.
const SEGMENTS: usize = 2_048;
const STARTS_BYTES: usize = 1 << 20;
/// Writes wait for a split, so it stops reading after this many bytes.
const SPLIT_BYTES: usize = 1 << 20;
/// Once a scan has found this many keys inside a range, it also counts one key outside it for every few inside.
const LARGE_KEYS: u64 = 256;
const INSIDE_PER_OUTSIDE: u64 = 4;

/// The counts are always exact. The size of the segments affects only how much a count has to read.
#[derive(Clone)]
pub(crate) struct Segments {
    /// The lower bound of each segment, as a user key. The first is empty.
    starts: Arc<[Bytes]>,
    counts: Vec<u64>,
    /// The length of the longest start so far. It never falls, so splits and merges cannot alternate forever.
    start_len_max: usize,
}

/// How many keys a large deletion removes from each segment that it touches.
#[derive(Debug, Default)]
pub(crate) struct Tally(Vec<(usize, u64)>);

/// Boundaries for new segments, collected from consecutive user keys.
#[derive(Debug, Default)]
pub(crate) struct Cuts {
    /// The lower bound of the first key.
    start: Bytes,
    /// The number of keys before each boundary and after the previous one, and the boundary.
    ends: Vec<(u64, Bytes)>,
    /// The keys after the last boundary.
    count: u64,
    /// The last key of a full segment, until the next key arrives.
    last: Vec<u8>,
}

impl Segments {
    /// A single segment with all keys of the store.
    pub(crate) fn whole(keys: u64) -> Self {
        Self { starts: Arc::new([Bytes::new()]), counts: vec![keys], start_len_max: 1 }
    }

    /// Counts a range of user keys. It reads only the segments at the two ends, from a view of the same revision.
    pub(crate) fn count(&self, view: &dyn KvView, range: &StoreRange) -> Result<u64> {
        let mut places = self.overlapping(range);
        let mut count = 0;
        for place in [places.next(), places.next_back()].into_iter().flatten() {
            count += self.count_within(view, place, range)?;
        }
        Ok(count + self.counts[places].iter().sum::<u64>())
    }

    /// Like [`count`](Self::count), but returns `None` if a scan of the range would cost about as much.
    pub(crate) fn count_if_large(&self, view: &dyn KvView, range: &StoreRange) -> Result<Option<u64>> {
        (self.overlapping(range).len() > 2).then(|| self.count(view, range)).transpose()
    }

    /// Counts a segment's keys inside the range or those outside it, whichever ends first.
    fn count_within(&self, view: &dyn KvView, place: usize, range: &StoreRange) -> Result<u64> {
        let scan = |range| Scan::new(view, range, Direction::Forward, usize::MAX);
        let segment = self.range(place);
        let mut inside = scan(segment.intersection(range));
        let outside = segment.around(range);
        if outside.iter().all(StoreRange::is_empty) {
            return Ok(self.counts[place]);
        }
        let [mut before, mut after] = outside.map(scan);
        let mut count = 0;
        let mut others = 0;
        while inside.next_pair()?.is_some() {
            count += 1;
            if count >= LARGE_KEYS && count % INSIDE_PER_OUTSIDE == 0 {
                if before.next_pair()?.is_none() && after.next_pair()?.is_none() {
                    return Ok(self.counts[place].saturating_sub(others));
                }
                others += 1;
            }
        }
        Ok(count)
    }

    /// Records that a user key was created (1) or deleted (-1).
    pub(crate) fn add(&mut self, key: &[u8], growth: i64) {
        let place = self.place(key);
        self.counts[place] = self.counts[place].saturating_add_signed(growth);
    }

    /// Adds the next user key of a large deletion to its tally. The keys must be in ascending order.
    pub(crate) fn tally(&self, key: &[u8], tally: &mut Tally) {
        match tally.0.last_mut() {
            Some((place, count)) if self.starts.get(*place + 1).is_none_or(|next| *key < next[..]) => *count += 1,
            _ => tally.0.push((self.place(key), 1)),
        }
    }

    /// Records a large deletion. There must have been no split since it was tallied.
    pub(crate) fn subtract(&mut self, tally: &Tally) {
        for &(place, count) in &tally.0 {
            self.counts[place] = self.counts[place].saturating_sub(count);
        }
    }

    /// Splits the first keys off a segment of more than twice the target, if there is one. It skips the one that starts at `except`.
    pub(crate) fn split(&self, view: &dyn KvView, except: Option<&[u8]>) -> Result<Option<Self>> {
        let target = self.target(self.start_len_max);
        let is_due = |&place: &usize| self.counts[place] > 2 * target && Some(&self.starts[place][..]) != except;
        let Some(place) = (0..self.len()).find(is_due) else { return Ok(None) };
        let ends = Vec::from_iter(first_keys(view, self.range(place))?);
        Ok(self.cut(&Cuts { ends, ..Cuts::from_key(self.starts[place].clone()) }))
    }

    /// Divides the segment that starts where `cuts` do, and merges small neighbours. Returns `None` if no such segment contains them.
    pub(crate) fn cut(&self, cuts: &Cuts) -> Option<Self> {
        let place = self.starts.binary_search(&cuts.start).ok()?;
        let (_, last_end) = cuts.ends.last()?;
        if self.place(last_end) != place {
            return None;
        }
        let moved = cuts.ends.iter().map(|(count, _)| *count);
        let rest = self.counts[place].checked_sub(moved.clone().sum())?;
        let ends = cuts.ends.iter().map(|(_, end)| end);
        let start_len_max = ends.clone().map(Bytes::len).fold(self.start_len_max, usize::max);
        let mut parts: Vec<_> = self.starts.iter().zip(self.counts.iter().copied()).collect();
        parts.splice(place..=place, [&cuts.start].into_iter().chain(ends).zip(moved.chain([rest])));

        let target = self.target(start_len_max);
        let mut starts = Vec::with_capacity(parts.len());
        let mut counts: Vec<u64> = Vec::with_capacity(parts.len());
        for (start, count) in parts {
            match counts.last_mut() {
                Some(previous) if *previous + count <= target => *previous += count,
                _ => {
                    starts.push(start.clone());
                    counts.push(count);
                }
            }
        }
        Some(Self { starts: starts.into(), counts, start_len_max })
    }

    pub(crate) fn len(&self) -> usize {
        self.counts.len()
    }

    /// Appends `count u64 | start length u32 | start` for each segment, little-endian.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for (start, count) in self.starts.iter().zip(&self.counts) {
            out.extend(count.to_le_bytes());
            out.extend((start.len() as u32).to_le_bytes());
            out.extend_from_slice(start);
        }
    }

    /// Returns `None` unless the bytes describe a store with this many keys.
    pub(crate) fn decode(bytes: &[u8], keys: u64) -> Option<Self> {
        let mut reader = Reader::new(bytes, "saved count index");
        let mut starts = Vec::new();
        let mut counts = Vec::new();
        while !reader.rest().is_empty() {
            counts.push(reader.u64().ok()?);
            starts.push(Bytes::copy_from_slice(reader.bytes().ok()?));
        }
        let is_ordered = starts.first()?.is_empty() && starts.is_sorted_by(|left, right| left < right);
        let total = counts.iter().copied().try_fold(0, u64::checked_add)?;
        let start_len_max = starts.iter().map(Bytes::len).fold(1, usize::max);
        (is_ordered && total == keys).then(|| Self { starts: starts.into(), counts, start_len_max })
    }

    /// The number of keys that a segment should have.
    fn target(&self, start_len_max: usize) -> u64 {
        let segments = (STARTS_BYTES / start_len_max).clamp(1, SEGMENTS);
        TARGET_KEYS_MIN.max(self.counts.iter().sum::<u64>() / segments as u64)
    }

    fn overlapping(&self, range: &StoreRange) -> Range<usize> {
        if range.is_empty() {
            return 0..0;
        }
        let (first, end) = range.user_bounds();
        self.place(first)..self.starts.partition_point(|start| end.is_none_or(|end| start[..] < *end))
    }

    fn place(&self, key: &[u8]) -> usize {
        self.starts.partition_point(|start| start[..] <= *key) - 1
    }

    fn range(&self, place: usize) -> StoreRange {
        StoreRange::of_keys(&self.starts[place], self.starts.get(place + 1).map(|next| &next[..]))
    }
}

impl Cuts {
    pub(crate) fn from_key(start: Bytes) -> Self {
        Self { start, ..Self::default() }
    }

    pub(crate) fn starts_at_first_key(&self) -> bool {
        self.start.is_empty()
    }

    /// Counts the next user key.
    pub(crate) fn add(&mut self, key: &[u8]) {
        if self.count == TARGET_KEYS_MIN
            && let Some(end) = separator(&self.last, key)
        {
            self.end_at(end);
        }
        self.count += 1;
        if self.count == TARGET_KEYS_MIN {
            key.clone_into(&mut self.last);
        }
    }

    /// Adds a boundary, which must follow the last key and must not follow the next one.
    pub(crate) fn end_at(&mut self, end: Bytes) {
        self.ends.push((std::mem::take(&mut self.count), end));
    }
}

/// The shortest prefix of `key` that follows `last`. It is a copy, because a scanned key may share its allocation with values.
fn separator(last: &[u8], key: &[u8]) -> Option<Bytes> {
    let common = last.iter().zip(key).take_while(|(left, right)| left == right).count();
    key.get(..=common).map(Bytes::copy_from_slice)
}

/// Reads the first keys of a range. Returns their number, and the shortest user key that separates them from the rest.
fn first_keys(view: &dyn KvView, range: StoreRange) -> Result<Option<(u64, Bytes)>> {
    let mut scan = Scan::new(view, range, Direction::Forward, TARGET_KEYS_MIN as usize + 1);
    let Some((mut last, _)) = scan.next_pair()? else { return Ok(None) };
    let mut count = 0;
    let mut bytes = 0;
    while let Some((key, record)) = scan.next_pair()? {
        count += 1;
        bytes += key.len() + record.len();
        if count == TARGET_KEYS_MIN || bytes >= SPLIT_BYTES && scan.must_fetch() {
            return Ok(separator(&last[1..], &key[1..]).map(|start| (count, start)));
        }
        last = key;
    }
    Ok(None)
}
