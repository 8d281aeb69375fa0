//! The ordered chunks of a map, and the search for a key's chunk.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::compact_bytes;

use super::leaf::{Hashing, Leaf};
use super::{CHUNK_FILL, CHUNK_MAX, CHUNK_MIN, CHUNK_PACKED};

/// Never empty. `first` is the first pair's key, so that a search need not visit the leaf. In an untidy chunk, it is a lower bound.
#[derive(Debug, Clone)]
pub(super) struct Chunk {
    pub(super) first: Bytes,
    pub(super) leaf: Arc<Leaf>,
}

impl Chunk {
    pub(super) fn new(leaf: impl Into<Arc<Leaf>>) -> Self {
        let leaf = leaf.into();
        Self { first: compact_bytes(&[leaf.nth(0).key()]), leaf }
    }
}

/// Chunks in ascending order.
#[derive(Debug, Clone, Default)]
pub(super) struct Chunks {
    /// For each chunk the [`head`] of its first key: together, so that a search in them stays in the nearest cache.
    heads: Vec<u128>,
    list: Vec<Chunk>,
}

impl Deref for Chunks {
    type Target = [Chunk];

    fn deref(&self) -> &[Chunk] {
        &self.list
    }
}

impl Chunks {
    /// The chunk that holds `key`, whose head is given, or would: the last one that begins at or before it, else the first.
    /// The heads alone are searched without branches that a processor would have to guess.
    pub(super) fn of(&self, head: u128, key: &[u8]) -> usize {
        self.of_behind(self.heads.partition_point(|other| *other < head), head, key)
    }

    /// For each head, how many chunks have a lesser one. All binary searches take each step together, so their loads overlap.
    pub(super) fn count_below(&self, heads: &[u128], counts: &mut [usize]) {
        counts.fill(0);
        let mut candidates = self.heads.len() + 1;
        while candidates > 1 {
            let half = candidates / 2;
            for (count, head) in counts.iter_mut().zip(heads) {
                *count = std::hint::select_unpredictable(self.heads[*count + half - 1] < *head, *count + half, *count);
            }
            candidates -= half;
        }
    }

    /// [`of`](Chunks::of), given how many chunks have a lesser head.
    pub(super) fn of_behind(&self, mut behind: usize, head: u128, key: &[u8]) -> usize {
        if self.heads.get(behind) == Some(&head) {
            let equal = self.heads[behind..].partition_point(|other| *other == head);
            behind += self.list[behind..behind + equal].partition_point(|chunk| chunk.first[..] <= *key);
        }
        behind.saturating_sub(1)
    }

    /// Whether `key`, which has this head, belongs to the chunk. Keys are compared only if their heads are equal.
    pub(super) fn is_of(&self, at: usize, head: u128, key: &[u8]) -> bool {
        let begins_by_key = |at: usize| {
            self.heads
                .get(at)
                .is_some_and(|first| first.cmp(&head).then_with(|| self.list[at].first[..].cmp(key)).is_le())
        };
        begins_by_key(at) && !begins_by_key(at + 1)
    }

    /// The head of the first key of a chunk.
    pub(super) fn head(&self, at: usize) -> u128 {
        self.heads[at]
    }

    pub(super) fn push(&mut self, chunk: Chunk) {
        self.insert(self.list.len(), chunk);
    }

    pub(super) fn insert(&mut self, at: usize, chunk: Chunk) {
        self.heads.insert(at, head(&chunk.first));
        self.list.insert(at, chunk);
    }

    pub(super) fn remove(&mut self, at: usize) -> Chunk {
        self.heads.remove(at);
        self.list.remove(at)
    }

    /// A chunk's leaf, to be changed; a view keeps it as it is.
    pub(super) fn leaf_mut(&mut self, at: usize) -> &mut Leaf {
        Arc::make_mut(&mut self.list[at].leaf)
    }

    /// A chunk has another first key.
    pub(super) fn renew_first(&mut self, at: usize) {
        let chunk = &mut self.list[at];
        chunk.first = compact_bytes(&[chunk.leaf.nth(0).key()]);
        self.heads[at] = head(&chunk.first);
    }

    /// Makes room for a key of this rank in a full chunk, if a neighbour is about half empty. Returns the memory of both leaves before
    /// and after.
    ///
    /// Keys that arrive in nearly ascending or descending order never return to the halves that a split leaves behind. So the leaf on
    /// the far side of the key is packed, and the free space goes to where the keys arrive.
    pub(super) fn make_room(&mut self, at: usize, rank: usize, hashing: &Hashing) -> Option<(usize, usize)> {
        let is_ascending = rank >= CHUNK_MAX / 2;
        let (behind, ahead) =
            if is_ascending { (at.checked_sub(1), Some(at + 1)) } else { (Some(at + 1), at.checked_sub(1)) };
        let len = |at: &usize| self.list.get(*at).map_or(CHUNK_MAX, |chunk| chunk.leaf.len());
        // Only a few pairs move ahead. The stricter limit excludes the halves of a split, so random keys do not pay for that.
        let other = behind.filter(|at| len(at) <= CHUNK_MAX * 5 / 8).or(ahead.filter(|at| len(at) < CHUNK_MAX / 2))?;
        let left = at.min(other);
        let memory = |list: &[Chunk]| list[left].leaf.memory_bytes() + list[left + 1].leaf.memory_bytes();
        let before = memory(&self.list);
        let sorted: Vec<_> = self.list[left].leaf.sorted().chain(self.list[left + 1].leaf.sorted()).collect();
        let (lower, upper) = sorted.split_at(if is_ascending { CHUNK_PACKED } else { sorted.len() - CHUNK_PACKED });
        [self.list[left].leaf, self.list[left + 1].leaf] =
            [lower, upper].map(|pairs| Arc::new(Leaf::new(pairs, hashing)));
        self.renew_first(left + 1);
        Some((before, memory(&self.list)))
    }

    /// Moves the pairs of a small chunk into a neighbour with room, so that removals do not leave crumbs behind. Returns the
    /// memory of the affected leaves before and after.
    pub(super) fn maybe_merge(&mut self, at: usize, hashing: &Hashing) -> (usize, usize) {
        let len = |at: usize| self.list[at].leaf.len();
        if len(at) >= CHUNK_MIN {
            return (0, 0);
        }
        let fits = |left: usize| left + 1 < self.list.len() && len(left) + len(left + 1) <= CHUNK_FILL;
        let left = if fits(at) {
            at
        } else if at > 0 && fits(at - 1) {
            at - 1
        } else {
            return (0, 0);
        };
        let right = self.remove(left + 1);
        let leaf = self.leaf_mut(left);
        let before = leaf.memory_bytes() + right.leaf.memory_bytes();
        leaf.append(&right.leaf, hashing);
        (before, leaf.memory_bytes())
    }
}

/// The first sixteen bytes as a number; zeros where there are fewer. Of two keys with different heads the one with the lesser
/// head is the lesser; equal heads say nothing.
pub(super) fn head(key: &[u8]) -> u128 {
    match key.first_chunk::<16>() {
        Some(bytes) => u128::from_be_bytes(*bytes),
        None => {
            let mut padded = [0; 16];
            padded[..key.len()].copy_from_slice(key);
            u128::from_be_bytes(padded)
        }
    }
}
