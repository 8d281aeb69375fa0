//! Key ranges that contain only deleted keys, so that scans can jump over them.
//!
//! Until a compaction drops them, RocksDB steps over each deleted key. The first scan that crosses a long run records it here, and
//! every later put cuts its key out again. Nothing is stored, and forgetting a gap only costs one slow scan.

use std::collections::VecDeque;
use std::ops::{Bound, Range};

use d_engine_core::{Direction, KeyRange};

const GAPS_MAX: usize = 1_024;
const KEY_BYTES_MAX: usize = 8 << 10;
/// The memory for the keys of the latest puts. A scan that began before all of them records nothing.
const PUTS_BYTES_MAX: usize = 4 << 20;
const PUT_OVERHEAD_BYTES: usize = 48;
/// Adjacent gaps are merged after this many additions. Merging at once would hide the older gap from the scans in flight.
const MERGE_INTERVAL: usize = 16;

/// The gaps of one database. Times are RocksDB's sequence numbers.
#[derive(Default)]
pub(crate) struct Gaps {
    /// In key order, without overlaps.
    gaps: Vec<Gap>,
    /// The latest puts, each with the last sequence number before its batch.
    puts: VecDeque<(u64, Box<[u8]>)>,
    puts_bytes: usize,
    /// `puts` has every put that follows this sequence number.
    complete_from: u64,
    additions: usize,
    merged_at: u64,
}

struct Gap {
    span: Span,
    /// The span is empty at this sequence number and at all later ones.
    since: u64,
    /// Whether a put leaves the parts below and above its key. Only the outer parts stay, so that puts cannot multiply the gaps.
    keeps: [bool; 2],
}

pub(crate) type Span = Range<Edge>;

/// A position between keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Edge {
    Before(Vec<u8>),
    End,
}

impl Gaps {
    /// Removes from `rest`, and returns, the next part that a scan at `sequence` must read.
    pub(crate) fn next_part(&self, rest: &mut Span, direction: Direction, sequence: u64) -> Span {
        let mut part = rest.clone();
        let gaps = self.gaps[self.overlapping(rest)].iter().filter(|gap| gap.since <= sequence).map(|gap| &gap.span);
        match direction {
            Direction::Forward => {
                for gap in gaps {
                    if gap.start > part.start {
                        part.end.clone_from(&gap.start);
                        break;
                    }
                    part.start.clone_from(&gap.end);
                }
                rest.start.clone_from(&part.end);
            }
            Direction::Backward => {
                for gap in gaps.rev() {
                    if gap.end < part.end {
                        part.start.clone_from(&gap.end);
                        break;
                    }
                    part.end.clone_from(&gap.start);
                }
                rest.end.clone_from(&part.start);
            }
        }
        part
    }

    /// Records that `span` was empty at `sequence`.
    pub(crate) fn add(&mut self, span: Span, sequence: u64) {
        let at = self.overlapping(&span);
        let is_long = |edge: &Edge| edge.key().is_some_and(|key| key.len() > KEY_BYTES_MAX);
        if span.is_empty()
            || !at.is_empty()
            || sequence < self.complete_from
            || is_long(&span.start)
            || is_long(&span.end)
        {
            return;
        }
        let mut added = vec![Gap { span, since: sequence, keeps: [true; 2] }];
        self.puts.iter().rev().take_while(|(before, _)| *before >= sequence).for_each(|(_, key)| cut(&mut added, key));
        self.gaps.splice(at, added);
        self.additions += 1;
        if self.additions.is_multiple_of(MERGE_INTERVAL) {
            self.merge();
            self.merged_at = self.merged_at.max(sequence);
        }
    }

    /// Must be called before the put is written. `sequence` is the last one before its batch.
    pub(crate) fn note_put(&mut self, key: &[u8], sequence: u64) {
        cut(&mut self.gaps, key);
        self.puts.push_back((sequence, key.into()));
        self.puts_bytes += key.len() + PUT_OVERHEAD_BYTES;
        while self.puts_bytes > PUTS_BYTES_MAX
            && let Some((before, key)) = self.puts.pop_front()
        {
            self.puts_bytes -= key.len() + PUT_OVERHEAD_BYTES;
            self.complete_from = before + 1;
        }
    }

    fn overlapping(&self, span: &Span) -> Range<usize> {
        let first = self.gaps.partition_point(|gap| gap.span.end <= span.start);
        first..first + self.gaps[first..].partition_point(|gap| gap.span.start < span.end)
    }

    /// Merges the adjacent gaps that predate the previous merge, and forgets the oldest ones if too many remain.
    fn merge(&mut self) {
        self.gaps.dedup_by(|above, below| {
            let since = above.since.max(below.since);
            let is_merged = below.span.end == above.span.start && since <= self.merged_at;
            if is_merged {
                (below.span.end, below.since, below.keeps) = (above.span.end.clone(), since, [true; 2]);
            }
            is_merged
        });
        while self.gaps.len() > GAPS_MAX
            && let Some(oldest) = (0..self.gaps.len()).min_by_key(|at| self.gaps[*at].since)
        {
            self.gaps.remove(oldest);
        }
    }
}

/// Removes `key` from the gap that contains it, if any.
fn cut(gaps: &mut Vec<Gap>, key: &[u8]) {
    let at = gaps.partition_point(|gap| gap.span.end.precedes(key));
    let Some(Gap { span, since, keeps }) = gaps.get(at).filter(|gap| gap.span.start.precedes(key)) else { return };
    let below = Gap { span: span.start.clone()..Edge::Before(key.to_vec()), since: *since, keeps: [true, false] };
    let above = Gap { span: Edge::after(key)..span.end.clone(), since: *since, keeps: [false, true] };
    let parts = [keeps[0].then_some(below), keeps[1].then_some(above)].into_iter().flatten();
    gaps.splice(at..=at, parts.filter(|gap| !gap.span.is_empty() && key.len() <= KEY_BYTES_MAX));
}

impl Edge {
    pub(crate) fn after(key: &[u8]) -> Self {
        Self::Before([key, &[0]].concat())
    }

    pub(crate) fn key(&self) -> Option<&Vec<u8>> {
        match self {
            Self::Before(key) => Some(key),
            Self::End => None,
        }
    }

    fn precedes(&self, key: &[u8]) -> bool {
        self.key().is_some_and(|own| own.as_slice() <= key)
    }
}

pub(crate) fn span_of(range: KeyRange<'_>) -> Span {
    let start = match range.start {
        Bound::Included(key) => Edge::Before(key.to_vec()),
        Bound::Excluded(key) => Edge::after(key),
        Bound::Unbounded => Edge::Before(Vec::new()),
    };
    start..match range.end {
        Bound::Included(key) => Edge::after(key),
        Bound::Excluded(key) => Edge::Before(key.to_vec()),
        Bound::Unbounded => Edge::End,
    }
}
