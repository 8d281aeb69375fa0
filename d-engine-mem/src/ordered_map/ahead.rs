//! Batched lookups, which overlap the cache misses of several keys.
//!
//! Finding a key takes four dependent loads, from far more memory than a cache holds. A CPU can wait for many cache
//! lines at once if they are requested back to back, so all keys of a group take each step together.

use std::hint::black_box;
use std::sync::Arc;

use super::OrderedMap;
use super::chunks::head;
use super::leaf::Leaf;
use super::pairs::Pair;

/// Keys that are looked for together: more than lines that a processor waits for at a time, and few enough for what was
/// brought to stay until it is used.
pub(crate) const GROUP: usize = 32;
const CACHE_LINE: usize = 64;

/// Where a key is, as far as that is known without a look at any pair: it may be elsewhere by the time it is used.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Likely {
    pub(super) chunk: usize,
    pub(super) head: u128,
    pub(super) hash: u64,
}

impl OrderedMap {
    /// Where a key belongs.
    pub(super) fn likely(&self, key: &[u8]) -> Likely {
        let head = head(key);
        Likely { chunk: self.chunks.of(head, key), head, hash: self.hashing.hash(key) }
    }

    /// Where up to [`GROUP`] keys belong. What looking them up reads is in the caches afterwards.
    pub(super) fn look_ahead<'a>(&self, keys: impl Iterator<Item = &'a [u8]> + Clone) -> [Likely; GROUP] {
        let mut found = [Likely::default(); GROUP];
        let mut leaves: [Option<(&Leaf, u64)>; GROUP] = [None; GROUP];
        let (mut heads, mut below, mut len) = ([0; GROUP], [0; GROUP], 0);
        for key in keys.clone() {
            heads[len] = head(key);
            len += 1;
        }
        self.chunks.count_below(&heads[..len], &mut below);
        for (at, ((found, leaf), key)) in found.iter_mut().zip(&mut leaves).zip(keys).enumerate() {
            let (head, hash) = (heads[at], self.hashing.hash(key));
            *found = Likely { chunk: self.chunks.of_behind(below[at], head, key), head, hash };
            *leaf = self.chunks.get(found.chunk).map(|chunk| (&*chunk.leaf, found.hash));
        }
        for (leaf, hash) in leaves.iter().flatten() {
            leaf.touch(*hash);
        }
        // A write checks that no view shares the leaf, by an atomic operation on a line of its own that no other load overlaps with.
        for chunk in found[..len].iter().filter_map(|found| self.chunks.get(found.chunk)) {
            black_box(Arc::strong_count(&chunk.leaf));
        }
        let places = leaves.map(|leaf| leaf.and_then(|(leaf, hash)| Some((leaf, leaf.candidate(hash)?))));
        let pairs = places.map(|found| found.map(|(leaf, place)| leaf.at(place)));
        for (leaf, found) in leaves.iter().zip(places) {
            match (leaf, found) {
                (_, Some((leaf, place))) => leaf.touch_page(place),
                (Some((leaf, _)), None) => leaf.touch_for_insert(),
                (None, None) => {}
            }
        }
        for pair in pairs.iter().flatten() {
            match pair {
                Pair::Short { key, value } => {
                    let lines = value.iter().step_by(CACHE_LINE).fold(0, |all, byte| all | byte);
                    black_box((key.first().copied(), lines, value.last().copied()));
                }
                // The number of references as well.
                Pair::Long(handle) => _ = black_box((handle.0.first().copied(), handle.1.is_unique())),
            }
        }
        found
    }
}
