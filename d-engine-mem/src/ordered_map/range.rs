//! A double-ended iterator over a range of a map.

use std::ops::Bound;

use bytes::Bytes;
use d_engine_core::KeyRange;

use super::chunks::Chunk;
use super::leaf::Leaf;

/// The pairs of a range of an [`OrderedMap`](super::OrderedMap), in ascending order from the front and descending from the back.
#[derive(Debug, Clone)]
pub struct Range<'a>(pub(super) Cursor<'a>);

impl<'a> Iterator for Range<'a> {
    type Item = &'a (Bytes, Bytes);

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(leaf, place)| leaf.handle(place))
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(|(leaf, place)| leaf.handle(place))
    }
}

/// Yields the leaf and the place of each pair.
#[derive(Debug, Clone)]
pub(super) struct Cursor<'a> {
    chunks: &'a [Chunk],
    front: Position,
    back: Position,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(chunks: &'a [Chunk], range: KeyRange<'_>) -> Self {
        let front = match range.start {
            Bound::Unbounded => Position { chunk: 0, rank: 0 },
            Bound::Included(start) => position(chunks, |key| key < start),
            Bound::Excluded(start) => position(chunks, |key| key <= start),
        };
        let back = match range.end {
            Bound::Unbounded => Position { chunk: chunks.len(), rank: 0 },
            Bound::Included(end) => position(chunks, |key| key <= end),
            Bound::Excluded(end) => position(chunks, |key| key < end),
        };
        Self { chunks, front, back }
    }

    /// The number of pairs between both ends; visits each leaf once.
    pub(super) fn remaining(&self) -> usize {
        if self.front >= self.back {
            return 0;
        }
        let whole: usize = self.chunks[self.front.chunk..self.back.chunk].iter().map(|chunk| chunk.leaf.len()).sum();
        whole + self.back.rank - self.front.rank
    }
}

impl<'a> Iterator for Cursor<'a> {
    type Item = (&'a Leaf, usize);

    fn next(&mut self) -> Option<Self::Item> {
        if self.front >= self.back {
            return None;
        }
        let leaf = &self.chunks[self.front.chunk].leaf;
        let place = leaf.place_of(self.front.rank);
        self.front.rank += 1;
        if self.front.rank == leaf.len() {
            self.front = Position { chunk: self.front.chunk + 1, rank: 0 };
        }
        Some((leaf, place))
    }
}

impl DoubleEndedIterator for Cursor<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.front >= self.back {
            return None;
        }
        if self.back.rank == 0 {
            self.back.chunk -= 1;
            self.back.rank = self.chunks[self.back.chunk].leaf.len();
        }
        self.back.rank -= 1;
        let leaf = &self.chunks[self.back.chunk].leaf;
        Some((leaf, leaf.place_of(self.back.rank)))
    }
}

/// A point between two pairs: in front of the pair it names. `rank` lies within its chunk, or is 0 after the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    chunk: usize,
    rank: usize,
}

/// The position of the first pair whose key is not `before`, which holds for a leading part of the keys only.
fn position(chunks: &[Chunk], before: impl Fn(&[u8]) -> bool) -> Position {
    let chunk = chunks.partition_point(|chunk| before(&chunk.first)).saturating_sub(1);
    let Some(Chunk { leaf, .. }) = chunks.get(chunk) else {
        return Position { chunk: 0, rank: 0 };
    };
    match leaf.partition_point(before) {
        rank if rank == leaf.len() => Position { chunk: chunk + 1, rank: 0 },
        rank => Position { chunk, rank },
    }
}
