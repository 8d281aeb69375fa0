//! The pairs of one chunk, with lookup by key hash, and a search by rank that avoids reading the keys.
//!
//! A pair keeps its *place* in the chunk until it is removed, and an array of one byte for each pair gives the places by *rank*, in
//! the order of the keys. Keeping the pairs themselves sorted would move a hundred cache lines for each new key.
//!
//! Reading a key's bytes is likely to miss the cache, so a second array holds part of each key: the bytes after the
//! prefix that all keys of the chunk share.

use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;

use bytes::Bytes;

use super::CHUNK_MAX;
use super::pairs::{Handle, Pair, Pairs};
use super::places::Places;

/// Pairs by which a leaf's room grows. Doubling would leave up to half of it unused.
const GROWTH: usize = CHUNK_MAX / 4;

/// The first sixteen bytes of a key that is searched for, and of any key of the leaf, as numbers (`super::chunks::head`).
#[derive(Debug, Clone, Copy)]
pub(super) struct KeyHeads {
    pub(super) asked: u128,
    pub(super) of_leaf: u128,
}

/// How keys are hashed: seeded anew for each map, because clients choose the keys.
#[derive(Debug, Clone, Default)]
pub(super) struct Hashing(foldhash::fast::RandomState);

impl Hashing {
    pub(super) fn hash(&self, key: &[u8]) -> u64 {
        let mut hasher = self.0.build_hasher();
        hasher.write(key);
        hasher.finish()
    }
}

/// Pairs with an order, [`CHUNK_MAX`] at most.
#[derive(Debug, Clone)]
#[repr(C, align(64))]
pub(super) struct Leaf {
    pairs: Pairs,
    /// The places of the pairs by rank. The free ones follow.
    order: [u8; CHUNK_MAX],
    /// Length of a beginning that all keys have in common; not always the longest.
    shared: usize,
    /// By rank, the [`head`] of each key behind the shared beginning.
    heads: Vec<u64>,
    places: Places,
}

/// The first eight bytes as a number; zeros where there are fewer. Of two keys with different heads the one with the lesser
/// head is the lesser; equal heads say nothing.
fn head(bytes: &[u8]) -> u64 {
    match bytes.first_chunk::<8>() {
        Some(bytes) => u64::from_be_bytes(*bytes),
        None => {
            let mut padded = [0; 8];
            padded[..bytes.len()].copy_from_slice(bytes);
            u64::from_be_bytes(padded)
        }
    }
}

fn shared_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

impl Leaf {
    /// A leaf of pairs in ascending order, of which there is at least one.
    pub(super) fn new(pairs: &[Pair<'_>], hashing: &Hashing) -> Self {
        let shared = match (pairs.first(), pairs.last()) {
            (Some(first), Some(last)) => shared_len(first.key(), last.key()),
            _ => 0,
        };
        let places = Places::new(pairs.iter().map(|pair| hashing.hash(pair.key())).enumerate());
        let heads = pairs.iter().map(|pair| head(&pair.key()[shared..])).collect();
        Self { pairs: Pairs::new(pairs), order: std::array::from_fn(|place| place as u8), shared, heads, places }
    }

    pub(super) fn len(&self) -> usize {
        self.heads.len()
    }

    /// Heap memory, excluding the long pairs. The heads are counted as those of a full leaf.
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + CHUNK_MAX * size_of::<u64>() + self.pairs.memory_bytes()
    }

    /// The pair at a place that was found.
    pub(super) fn at(&self, place: usize) -> Pair<'_> {
        self.pairs.at(place)
    }

    /// The same as `Bytes`, for which a short pair is copied and kept.
    pub(super) fn handle(&self, place: usize) -> &(Bytes, Bytes) {
        self.pairs.handle(place)
    }

    pub(super) fn place_of(&self, rank: usize) -> usize {
        usize::from(self.ranked()[rank])
    }

    /// The pair with `rank` keys below its own.
    pub(super) fn nth(&self, rank: usize) -> Pair<'_> {
        self.at(self.place_of(rank))
    }

    pub(super) fn first(&self) -> Option<Pair<'_>> {
        (self.len() > 0).then(|| self.nth(0))
    }

    /// The rank of the first key that is not `before`, which holds for a leading part of the keys only.
    pub(super) fn partition_point(&self, before: impl Fn(&[u8]) -> bool) -> usize {
        self.ranked().partition_point(|place| before(self.at(usize::from(*place)).key()))
    }

    /// The places that are in use, by rank.
    fn ranked(&self) -> &[u8] {
        &self.order[..self.len()]
    }

    /// The pairs in ascending order.
    pub(super) fn sorted(&self) -> impl Iterator<Item = Pair<'_>> {
        self.ranked().iter().map(|place| self.at(usize::from(*place)))
    }

    /// The place of `key`, whose hash is given.
    pub(super) fn find(&self, key: &[u8], hash: u64) -> Option<usize> {
        // The pages' addresses are two loads away; they overlap with those of the tables.
        self.pairs.touch();
        self.places.find(hash, |place| self.at(place).key() == key)
    }

    /// Reads what [`candidate`](Leaf::candidate) is going to.
    pub(super) fn touch(&self, hash: u64) {
        self.places.touch(hash);
        self.pairs.touch();
    }

    /// The place of the key with this hash, or of another one with the same part of the hash. Reads where its bytes lie.
    pub(super) fn candidate(&self, hash: u64) -> Option<usize> {
        self.places.find(hash, |_| true).inspect(|place| self.pairs.touch_slot(*place))
    }

    /// Reads what adding a pair is going to.
    pub(super) fn touch_for_insert(&self) {
        self.pairs.touch_end();
        std::hint::black_box((
            self.order[self.len() / 2],
            self.heads.iter().step_by(16).fold(0, |all, head| all | head),
        ));
    }

    pub(super) fn touch_page(&self, place: usize) {
        self.pairs.touch_page(place);
    }

    /// The rank of the first key that is not below `key`. While what the keys share is no longer than their `heads`, not even
    /// that is read from a key.
    pub(super) fn rank_for(&self, key: &[u8], heads: KeyHeads) -> usize {
        if !self.shares(key, heads) {
            let Some(first) = self.first() else { return 0 };
            return if *key < first.key()[..self.shared] { 0 } else { self.len() };
        }
        let head = head(&key[self.shared..]);
        // Of equal heads that hold all of their keys, the one of the shorter key comes first.
        let is_short = |key: &[u8]| key.len() - self.shared <= size_of::<u64>();
        let is_below = |other: &[u8]| match is_short(key) && is_short(other) {
            true => other.len() < key.len(),
            false => other < key,
        };
        let from = self.heads.partition_point(|other| *other < head);
        let equal = self.heads[from..].iter().take_while(|other| **other == head).count();
        from + self.order[from..from + equal].partition_point(|place| is_below(self.at(usize::from(*place)).key()))
    }

    /// Whether `key` begins as all keys of the leaf do.
    fn shares(&self, key: &[u8], heads: KeyHeads) -> bool {
        const BITS: usize = u128::BITS as usize;
        if key.len() < self.shared {
            return false;
        }
        match self.shared * 8 {
            0 => true,
            bits @ ..=BITS => (heads.asked ^ heads.of_leaf) >> (BITS - bits) == 0,
            _ => self.first().is_some_and(|first| key[..self.shared] == first.key()[..self.shared]),
        }
    }

    /// Puts another pair of the same key at a place that was found, and gives back the old handle.
    pub(super) fn replace(&mut self, place: usize, pair: Pair<'_>) -> Option<Handle> {
        self.pairs.set(place, pair)
    }

    /// Adds a pair with the rank that [`rank_for`](Leaf::rank_for) gave. Gives back, of a full leaf, the upper part of its pairs.
    pub(super) fn insert(&mut self, rank: usize, pair: Pair<'_>, hash: u64, hashing: &Hashing) -> Option<Arc<Self>> {
        let len = self.len();
        if len == CHUNK_MAX {
            return Some(self.split(rank, pair, hashing));
        }
        // A key between two others begins as they do.
        if rank == 0 || rank == len {
            self.share_with(pair.key());
        }
        if self.places.is_worn() {
            let places = self.ranked().iter().map(|place| usize::from(*place));
            self.places = Places::new(places.map(|place| (place, hashing.hash(self.at(place).key()))));
        }
        if len == self.heads.capacity() {
            self.heads.reserve_exact(GROWTH.min(CHUNK_MAX - len));
        }
        self.order[rank..=len].rotate_right(1);
        let place = usize::from(self.order[rank]);
        self.places.add(hash, place);
        self.heads.insert(rank, head(&pair.key()[self.shared..]));
        self.pairs.set(place, pair);
        None
    }

    /// Shortens the shared beginning to what `key` has of it.
    fn share_with(&mut self, key: &[u8]) {
        let shared = self.first().map_or(0, |first| shared_len(&first.key()[..self.shared], key));
        if shared < self.shared {
            self.shared = shared;
            for rank in 0..self.len() {
                self.heads[rank] = head(&self.nth(rank).key()[shared..]);
            }
        }
    }

    fn split(&mut self, rank: usize, pair: Pair<'_>, hashing: &Hashing) -> Arc<Self> {
        // Keys that only grow leave full chunks behind instead of half empty ones.
        if rank == self.len() {
            return Arc::new(Self::new(&[pair], hashing));
        }
        let mut sorted: Vec<_> = self.sorted().collect();
        sorted.insert(rank, pair);
        let (lower, upper) = sorted.split_at(CHUNK_MAX / 2);
        let upper = Arc::new(Self::new(upper, hashing));
        *self = Self::new(lower, hashing);
        upper
    }

    /// Removes a pair that was found by its hash. The leaf's memory stays the same until [`maybe_compact`](Leaf::maybe_compact).
    pub(super) fn remove(&mut self, place: usize, hash: u64) -> Option<Handle> {
        let (rank, len) = (self.ranked().iter().take_while(|other| usize::from(**other) != place).count(), self.len());
        self.order[rank..len].rotate_left(1);
        self.heads.remove(rank);
        self.places.remove(hash, place);
        self.pairs.clear(place)
    }

    /// Frees the space of removed pairs, if there is enough of it.
    pub(super) fn maybe_compact(&mut self) {
        self.pairs.maybe_rebuild();
    }

    /// Takes in the pairs of a leaf whose keys are above its own.
    pub(super) fn append(&mut self, above: &Self, hashing: &Hashing) {
        *self = Self::new(&self.sorted().chain(above.sorted()).collect::<Vec<_>>(), hashing);
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        let tail = || prop_oneof![Just(0u8), Just(1), Just(b'a'), Just(0xff)];
        let behind = |prefix: &'static [u8]| vec(tail(), 0..12).prop_map(move |tail| [prefix, &tail].concat());
        prop_oneof![vec(tail(), 0..12), behind(b"prefix:"), behind(b"a prefix longer than a head:")]
    }

    fn pair(key: &[u8]) -> Pair<'_> {
        Pair::Short { key, value: &[] }
    }

    proptest! {
        #[test]
        fn it_finds_what_a_plain_search_finds(
            keys in btree_set(key(), 1..=CHUNK_MAX), more in vec(key(), 0..60), asked in vec(key(), 20)
        ) {
            let hashing = Hashing::default();
            let mut leaf = Leaf::new(&keys.iter().map(|key| pair(key)).collect::<Vec<_>>(), &hashing);
            let rank_for = |leaf: &Leaf, key: &[u8]| {
                let of_leaf = super::super::chunks::head(leaf.nth(0).key());
                leaf.rank_for(key, KeyHeads { asked: super::super::chunks::head(key), of_leaf })
            };
            let either = |at: Result<usize, usize>| at.unwrap_or_else(|at| at);
            let mut sorted: Vec<_> = keys.into_iter().collect();
            for key in more {
                let at = sorted.binary_search(&key);
                let hash = hashing.hash(&key);
                prop_assert_eq!(rank_for(&leaf, &key), either(at));
                let place = leaf.find(&key, hash);
                prop_assert_eq!(place, at.ok().map(|rank| usize::from(leaf.order[rank])));
                match at {
                    Err(at) => {
                        let upper = leaf.insert(at, pair(&key), hash, &hashing);
                        sorted.insert(at, key);
                        if let Some(upper) = upper {
                            let upper_keys: Vec<_> = upper.sorted().map(|pair| pair.key().to_vec()).collect();
                            prop_assert_eq!(sorted.split_off(leaf.len()), upper_keys);
                        }
                    }
                    Ok(at) if sorted.len() > 1 => {
                        prop_assert_eq!(leaf.at(place.unwrap()).key(), key);
                        leaf.remove(place.unwrap(), hash);
                        sorted.remove(at);
                    }
                    Ok(_) => _ = leaf.replace(place.unwrap(), Pair::Short { key: &key, value: b"v" }),
                }
            }
            for key in asked.iter().chain(&sorted) {
                let at = sorted.binary_search(key);
                prop_assert_eq!(rank_for(&leaf, key), either(at), "{:?} in {:?}", key, sorted);
                let place = at.ok().map(|rank| usize::from(leaf.order[rank]));
                prop_assert_eq!(leaf.find(key, hashing.hash(key)), place, "{:?} in {:?}", key, sorted);
            }
        }
    }
}
