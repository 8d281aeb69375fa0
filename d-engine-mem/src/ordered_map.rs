//! An ordered map of byte strings whose point-in-time views cost O(1).
//!
//! The map has two levels, both behind `Arc`: a sorted vector of chunks, each of which is a leaf of ordered pairs. A
//! view is a clone of the outer `Arc`. A write copies what a view still shares: the vector of chunks once per view (one
//! element per about 200 pairs), and the tables of each leaf that it changes, but not the bytes of the pairs.
//!
//! A single key is looked up by hash within its chunk, which likely costs two cache misses: the pair's offset and its
//! bytes. The hash table costs four bytes per slot of a chunk (about six per key). It is part of the chunk, so views
//! have it too.
//!
//! The map knows nothing of locks or durability.

mod ahead;
mod arena;
mod chunks;
mod copies;
mod leaf;
mod numbers;
mod pairs;
mod places;
mod range;

use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::{Direction, Error, KeyRange, KvView, Result, WriteBatch, WriteOp};

pub(crate) use ahead::GROUP;
use ahead::Likely;
use chunks::{Chunk, Chunks};
use copies::Copies;
use leaf::{Hashing, KeyHeads, Leaf};
pub(crate) use numbers::{Numbers, number};
use pairs::{Handle, Pair, handle_if_long, long_bytes};
use range::Cursor;
pub use range::Range;

/// Pairs that a chunk holds before it is split. Small in unit tests, so that short inputs split and merge.
const CHUNK_MAX: usize = if cfg!(test) { 8 } else { 256 };
/// Pairs put into a chunk by bulk build, and the most that a merge may produce: room to grow before the next split.
const CHUNK_FILL: usize = CHUNK_MAX * 3 / 4;
/// A chunk smaller than this is merged into a neighbour if one has room.
const CHUNK_MIN: usize = CHUNK_MAX / 4;
/// Pairs left in a chunk that insertions have moved past, so that a few late keys still fit.
const CHUNK_PACKED: usize = CHUNK_MAX * 15 / 16;
/// Up to this many keys are looked up one by one.
const FEW: usize = 2;

/// An ordered map of byte strings; cloning it is O(1) and gives a view that later writes do not change.
///
/// [`value`](OrderedMap::value) is O(log n), a write O(log n) plus the copy of the tables of a chunk that a view still shares.
#[derive(Debug, Clone, Default)]
pub struct OrderedMap {
    chunks: Arc<Chunks>,
    len: usize,
    /// See [`OrderedMap::memory_bytes`].
    bytes: usize,
    hashing: Hashing,
    /// The chunk that the latest deletions have changed, until [`tidy`](Self::tidy). Always `None` between public calls.
    untidy: Option<usize>,
}

impl OrderedMap {
    /// An empty map.
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds a map from pairs in strictly ascending key order, in O(n).
    ///
    /// # Errors
    /// The iterator's first error; `Invalid` for a key that is not above the one before it.
    pub fn from_sorted(sorted: impl IntoIterator<Item = Result<(Bytes, Bytes)>>) -> Result<Self> {
        let hashing = Hashing::default();
        let mut chunks = Chunks::default();
        let mut filling: Vec<(Bytes, Bytes)> = Vec::new();
        let (mut len, mut bytes) = (0, 0);
        for pair in sorted {
            let (key, value) = pair?;
            if filling.last().is_some_and(|(before, _)| *before >= key) {
                return Err(Error::invalid(format!(
                    "keys in a bulk load must be in strictly ascending order, but record {len} is out of order"
                )));
            }
            if filling.len() == CHUNK_FILL {
                chunks.push(chunk_of(&filling, &hashing, &mut bytes));
                filling.clear();
            }
            filling.push((key, value));
            len += 1;
        }
        if !filling.is_empty() {
            chunks.push(chunk_of(&filling, &hashing, &mut bytes));
        }
        Ok(Self { chunks: Arc::new(chunks), len, bytes, hashing, untidy: None })
    }

    /// Number of pairs.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no pairs.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// An estimate of the heap memory that the map occupies. It excludes old pages that only views still hold, and is too low
    /// after [`get`](OrderedMap::get) or [`range`](OrderedMap::range) have made copies.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    fn count_bytes(&mut self, removed: usize, added: usize) {
        self.bytes = (self.bytes + added).saturating_sub(removed);
    }

    /// The value of `key`: a copy of a short one, a handle of a long one.
    pub fn value(&self, key: &[u8]) -> Option<Bytes> {
        self.find(key, self.likely(key)).map(|(leaf, place)| copies::value(leaf.at(place)))
    }

    /// The value of `key`, borrowed. The map keeps a second copy of a short pair for this until the pair changes;
    /// [`value`](OrderedMap::value) needs none.
    pub fn get(&self, key: &[u8]) -> Option<&Bytes> {
        self.find(key, self.likely(key)).map(|(leaf, place)| &leaf.handle(place).1)
    }

    /// The leaf of `key`, and its place there.
    fn find(&self, key: &[u8], likely: Likely) -> Option<(&Leaf, usize)> {
        let leaf = &self.chunks.get(likely.chunk)?.leaf;
        Some((leaf, leaf.find(key, likely.hash)?))
    }

    /// The values of several keys, which are found faster together than one by one. Up to 32 short ones share an allocation.
    pub fn get_many(&self, keys: &[Bytes]) -> Vec<Option<Bytes>> {
        if keys.len() <= FEW {
            return keys.iter().map(|key| self.value(key)).collect();
        }
        let mut values = Vec::with_capacity(keys.len());
        for keys in keys.chunks(GROUP) {
            let likely = self.look_ahead(keys.iter().map(AsRef::as_ref));
            let pairs: [_; GROUP] =
                std::array::from_fn(|at| self.find(keys.get(at)?, likely[at]).map(|(leaf, place)| leaf.at(place)));
            let mut copies = Copies::for_values(pairs.iter().flatten());
            values.extend(pairs[..keys.len()].iter().map(|pair| pair.map(|pair| copies.value(pair))));
        }
        values
    }

    /// Sets `key` and returns the value it had.
    pub fn insert(&mut self, key: Bytes, value: Bytes) -> Option<Bytes> {
        let old = self.value(&key);
        self.put(&key, &value, self.likely(&key));
        old
    }

    fn put(&mut self, key: &Bytes, value: &Bytes, likely: Likely) -> Option<Handle> {
        let handle = handle_if_long(key, value);
        self.put_pair(handle.as_ref().map_or(Pair::Short { key, value }, Pair::Long), likely)
    }

    fn put_pair(&mut self, pair: Pair<'_>, likely: Likely) -> Option<Handle> {
        let key = pair.key();
        let Likely { chunk: slot, head, hash } = self.tidy_before(key, likely);
        let mut added = if let Pair::Long(handle) = pair { long_bytes(Some(handle)) } else { 0 };
        let chunks = Arc::make_mut(&mut self.chunks);
        if chunks.is_empty() {
            chunks.push(Chunk::new(Leaf::new(&[pair], &self.hashing)));
            (self.len, self.bytes) = (1, added + chunks[0].leaf.memory_bytes());
            return None;
        }
        let heads = KeyHeads { asked: head, of_leaf: chunks.head(slot) };
        let mut leaf = chunks.leaf_mut(slot);
        let removed = leaf.memory_bytes();
        if let Some(place) = leaf.find(key, hash) {
            let old = leaf.replace(place, pair);
            added += leaf.memory_bytes();
            self.count_bytes(removed + long_bytes(old.as_ref()), added);
            return old;
        }
        let rank = leaf.rank_for(key, heads);
        if leaf.len() == CHUNK_MAX {
            if let Some((before, after)) = chunks.make_room(slot, rank, &self.hashing) {
                self.count_bytes(before, after);
                return self.put_pair(pair, self.likely(key));
            }
            leaf = chunks.leaf_mut(slot);
        }
        self.len += 1;
        let upper = leaf.insert(rank, pair, hash, &self.hashing);
        added += leaf.memory_bytes();
        if let Some(upper) = upper {
            added += upper.memory_bytes();
            chunks.insert(slot + 1, Chunk::new(upper));
        }
        if rank == 0 {
            chunks.renew_first(slot);
        }
        self.count_bytes(removed, added);
        None
    }

    /// Removes `key` and returns the value it had.
    pub fn remove(&mut self, key: &[u8]) -> Option<Bytes> {
        let old = self.value(key);
        self.delete(key, self.likely(key));
        self.tidy();
        old
    }

    /// The caller must [`tidy`](Self::tidy) the map after its last deletion.
    fn delete(&mut self, key: &[u8], likely: Likely) -> Option<Handle> {
        let likely = if self.untidy == Some(likely.chunk) { likely } else { self.tidy_before(key, likely) };
        let Likely { chunk: slot, hash, .. } = likely;
        // Looked up first, so that removing a missing key copies nothing.
        let (_, place) = self.find(key, likely)?;
        let chunks = Arc::make_mut(&mut self.chunks);
        let leaf = chunks.leaf_mut(slot);
        let handle = leaf.remove(place, hash);
        self.len -= 1;
        self.untidy = (leaf.len() > 0).then_some(slot);
        let emptied = if leaf.len() == 0 { chunks.remove(slot).leaf.memory_bytes() } else { 0 };
        self.count_bytes(emptied + long_bytes(handle.as_ref()), 0);
        handle
    }

    /// Tidies the map, and returns where `key` belongs afterwards.
    fn tidy_before(&mut self, key: &[u8], likely: Likely) -> Likely {
        if self.untidy.is_none() {
            return likely;
        }
        self.tidy();
        self.confirm(key, Some(likely))
    }

    /// Compacts or merges a chunk after consecutive deletions from it. Doing that after each one would copy a leaf about five times
    /// while a range is deleted.
    pub(crate) fn tidy(&mut self) {
        let Some(slot) = self.untidy.take() else { return };
        let chunks = Arc::make_mut(&mut self.chunks);
        let leaf = chunks.leaf_mut(slot);
        let before = leaf.memory_bytes();
        leaf.maybe_compact();
        let after = leaf.memory_bytes();
        if chunks[slot].first != chunks[slot].leaf.nth(0).key() {
            chunks.renew_first(slot);
        }
        let (unmerged, merged) = chunks.maybe_merge(slot, &self.hashing);
        self.count_bytes(before + unmerged, after + merged);
    }

    /// Applies the steps of a batch in order. Returns the long pairs that they took out of the map, so that a caller under a lock
    /// can free them after it.
    pub fn write(&mut self, batch: &WriteBatch) -> impl Sized + use<> {
        let mut taken = Vec::new();
        self.write_ops(&batch.ops, &mut taken);
        taken
    }

    pub(crate) fn write_ops(&mut self, ops: &[WriteOp], taken: &mut Vec<Handle>) {
        for ops in ops.chunks(GROUP) {
            let likely = if ops.len() <= FEW { None } else { Some(self.look_ahead(ops.iter().map(key_of))) };
            for (at, op) in ops.iter().enumerate() {
                taken.extend(self.write_one(op, likely.as_ref().map(|likely| likely[at])));
            }
        }
        self.tidy();
    }

    /// A slower [`write`](OrderedMap::write) that leaves every pair that was taken out of the map in the batch, in place of its step.
    pub fn apply(&mut self, batch: &mut WriteBatch) {
        for op in &mut batch.ops {
            let old = self.value(key_of(op));
            self.write_one(op, None);
            let (WriteOp::Put(key, _) | WriteOp::Delete(key)) = op;
            match old {
                Some(value) => *op = WriteOp::Put(std::mem::take(key), value),
                None if matches!(op, WriteOp::Put(..)) => *op = WriteOp::Put(Bytes::new(), Bytes::new()),
                None => {}
            }
        }
        self.tidy();
    }

    /// Returns where `key` belongs now. `likely` is where it belonged before the latest writes.
    fn confirm(&self, key: &[u8], likely: Option<Likely>) -> Likely {
        likely.filter(|likely| self.chunks.is_of(likely.chunk, likely.head, key)).unwrap_or_else(|| self.likely(key))
    }

    fn write_one(&mut self, op: &WriteOp, likely: Option<Likely>) -> Option<Handle> {
        let likely = self.confirm(key_of(op), likely);
        match op {
            WriteOp::Put(key, value) => self.put(key, value, likely),
            WriteOp::Delete(key) => self.delete(key, likely),
        }
    }

    /// The pairs of a range, from both ends. A range whose ends cross is empty.
    pub fn slices(&self, range: KeyRange<'_>) -> impl DoubleEndedIterator<Item = (&[u8], &[u8])> + use<'_> {
        Cursor::new(&self.chunks, range).map(|(leaf, place)| leaf.at(place).slices())
    }

    /// [`slices`](OrderedMap::slices) as borrowed `Bytes`, for which the map keeps copies as for [`get`](OrderedMap::get).
    pub fn range(&self, range: KeyRange<'_>) -> Range<'_> {
        Range(Cursor::new(&self.chunks, range))
    }

    /// At most `limit` pairs of the range, in the direction's order. Up to 32 short ones share an allocation; long ones are not copied.
    pub fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Vec<(Bytes, Bytes)> {
        let pairs = Cursor::new(&self.chunks, range).map(|(leaf, place)| leaf.at(place));
        let pairs: Vec<_> = match direction {
            Direction::Forward => pairs.take(limit).collect(),
            Direction::Backward => pairs.rev().take(limit).collect(),
        };
        let mut found = Vec::with_capacity(pairs.len());
        for pairs in pairs.chunks(GROUP) {
            // Apart, so that a caller that keeps only keys does not keep the values.
            let (mut keys, mut values) = (Copies::for_keys(pairs.iter()), Copies::for_values(pairs.iter()));
            found.extend(pairs.iter().map(|pair| (keys.key(*pair), values.value(*pair))));
        }
        found
    }
}

/// Builds a chunk, and adds its memory to `bytes`.
fn chunk_of(sorted: &[(Bytes, Bytes)], hashing: &Hashing, bytes: &mut usize) -> Chunk {
    let handles: Vec<_> = sorted.iter().map(|(key, value)| handle_if_long(key, value)).collect();
    let pairs = sorted.iter().zip(&handles);
    let pairs = pairs.map(|((key, value), handle)| handle.as_ref().map_or(Pair::Short { key, value }, Pair::Long));
    let leaf = Leaf::new(&pairs.collect::<Vec<_>>(), hashing);
    *bytes += leaf.memory_bytes() + handles.iter().map(|handle| long_bytes(handle.as_ref())).sum::<usize>();
    Chunk::new(leaf)
}

pub(crate) fn key_of(op: &WriteOp) -> &[u8] {
    match op {
        WriteOp::Put(key, _) | WriteOp::Delete(key) => key,
    }
}

impl KvView for OrderedMap {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.value(key))
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>, Error> {
        Ok(OrderedMap::scan(self, range, limit, direction))
    }

    fn count_keys(&self, range: KeyRange<'_>) -> Option<u64> {
        Some(Cursor::new(&self.chunks, range).remaining() as u64)
    }

    fn visit_pairs(&self, range: KeyRange<'_>, f: &mut dyn FnMut(&[u8], &[u8])) -> bool {
        let mut pairs = self.slices(range).peekable();
        while pairs.peek().is_some() {
            let group: [_; GROUP] = std::array::from_fn(|_| pairs.next());
            // Loads the pairs back to back, so that their cache misses overlap.
            for (key, value) in group.iter().flatten() {
                std::hint::black_box((key.first().copied(), value.first().copied()));
            }
            group.into_iter().flatten().for_each(|(key, value)| f(key, value));
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Bound;

    use proptest::prelude::*;

    use super::*;

    type Model = BTreeMap<Vec<u8>, Vec<u8>>;

    #[derive(Debug, Clone)]
    enum Op {
        Put(Vec<u8>, Vec<u8>),
        Delete(Vec<u8>),
        TakeView,
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            4 => (0u8..120).prop_map(|n| vec![b'k', n]),
            2 => (0u8..60).prop_map(|n| [&b"longer than a head:"[..], &[n]].concat()),
            1 => prop::collection::vec(any::<u8>(), 0..4),
            1 => (253usize..259).prop_map(|len| vec![b'k'; len]),
        ]
    }

    /// Some on either side of the longest value that an arena takes.
    fn value() -> impl Strategy<Value = Vec<u8>> {
        (any::<u8>(), prop_oneof![0usize..3, 0usize..40, 510usize..516]).prop_map(|(byte, len)| vec![byte; len])
    }

    fn op() -> impl Strategy<Value = Op> {
        prop_oneof![
            8 => (key(), value()).prop_map(|(k, v)| Op::Put(k, v)),
            6 => key().prop_map(Op::Delete),
            1 => Just(Op::TakeView),
        ]
    }

    fn bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
        prop_oneof![key().prop_map(Bound::Included), key().prop_map(Bound::Excluded), Just(Bound::Unbounded)]
    }

    fn model_scan(model: &Model, range: KeyRange<'_>, limit: usize, direction: Direction) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut all: Vec<_> = model.iter().filter(|(k, _)| range.contains(k)).collect();
        if direction == Direction::Backward {
            all.reverse();
        }
        all.into_iter().take(limit).map(|(k, v)| (k.clone(), v.clone())).collect()
    }

    fn owned(pairs: Vec<(Bytes, Bytes)>) -> Vec<(Vec<u8>, Vec<u8>)> {
        pairs.into_iter().map(|(k, v)| (k.to_vec(), v.to_vec())).collect()
    }

    fn check_shape(map: &OrderedMap) {
        assert_eq!(map.untidy, None);
        assert_eq!(map.len(), map.chunks.iter().map(|chunk| chunk.leaf.len()).sum::<usize>());
        for (at, chunk) in map.chunks.iter().enumerate() {
            assert_eq!(map.chunks.head(at), chunks::head(&chunk.first));
            assert!((1..=CHUNK_MAX).contains(&chunk.leaf.len()));
            assert_eq!(chunk.first, chunk.leaf.nth(0).key());
        }
        let keys: Vec<_> = map.range(KeyRange::ALL).map(|(key, _)| key).collect();
        assert!(keys.windows(2).all(|pair| pair[0] < pair[1]), "keys ascend strictly");
    }

    fn same(map: &OrderedMap, model: &Model) {
        check_shape(map);
        assert!(map.range(KeyRange::ALL).map(|(key, value)| (&key[..], &value[..])).eq(map.slices(KeyRange::ALL)));
        let all = owned(map.scan(KeyRange::ALL, usize::MAX, Direction::Forward));
        assert_eq!(all, model_scan(model, KeyRange::ALL, usize::MAX, Direction::Forward));
    }

    fn as_slices(bound: &Bound<Vec<u8>>) -> Bound<&[u8]> {
        bound.as_ref().map(Vec::as_slice)
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_btree_map_and_views_stand_still(
            ops in prop::collection::vec(op(), 0..300),
            scans in prop::collection::vec((bound(), bound(), 0usize..40), 12),
        ) {
            let (mut map, mut model) = (OrderedMap::new(), Model::new());
            let mut views = Vec::new();
            for op in ops {
                match op {
                    Op::Put(key, value) => {
                        let old = map.insert(key.clone().into(), value.clone().into());
                        prop_assert_eq!(old.map(|v| v.to_vec()), model.insert(key, value));
                    }
                    Op::Delete(key) => {
                        prop_assert_eq!(map.remove(&key).map(|v| v.to_vec()), model.remove(&key));
                        prop_assert_eq!(map.get(&key), None);
                    }
                    Op::TakeView => views.push((map.clone(), model.clone())),
                }
                prop_assert_eq!(map.len(), model.len());
            }
            views.push((map, model));
            for (map, model) in &views {
                same(map, model);
                for (key, value) in model {
                    prop_assert_eq!(map.get(key).map(|v| &v[..]), Some(&value[..]));
                }
                for (start, end, limit) in &scans {
                    let range = KeyRange { start: as_slices(start), end: as_slices(end) };
                    let count = model.keys().filter(|key| range.contains(key)).count();
                    prop_assert_eq!(map.count_keys(range), Some(count as u64));
                    for direction in [Direction::Forward, Direction::Backward] {
                        prop_assert_eq!(
                            owned(map.scan(range, *limit, direction)),
                            model_scan(model, range, *limit, direction)
                        );
                    }
                }
            }
        }

        #[test]
        fn a_batch_does_what_its_steps_do_and_many_keys_are_found_as_one(
            batches in prop::collection::vec(prop::collection::vec(op(), 0..120), 1..6),
            asked in prop::collection::vec(key(), 0..70),
        ) {
            let (mut map, mut model) = (OrderedMap::new(), Model::new());
            for ops in batches {
                let mut batch = WriteBatch::new();
                for op in ops {
                    match op {
                        Op::Put(key, value) => {
                            batch.put(key.clone(), value.clone());
                            model.insert(key, value);
                        }
                        Op::Delete(key) => {
                            model.remove(&key);
                            batch.delete(key);
                        }
                        Op::TakeView => {}
                    }
                }
                let mut applied = map.clone();
                map.write(&batch);
                applied.apply(&mut batch);
                same(&applied, &model);
                same(&map, &model);
            }
            let found = map.get_many(&asked.iter().cloned().map(Bytes::from).collect::<Vec<_>>());
            let expected: Vec<_> = asked.iter().map(|key| model.get(key).cloned().map(Bytes::from)).collect();
            prop_assert_eq!(found, expected);
        }

        #[test]
        fn the_running_count_of_memory_equals_a_recount(
            first in prop::collection::btree_map(key(), value(), 0..60),
            ops in prop::collection::vec(op(), 0..200),
        ) {
            let mut map = OrderedMap::from_sorted(first.into_iter().map(|(k, v)| Ok((k.into(), v.into())))).unwrap();
            let mut views = Vec::new();
            for op in ops {
                match op {
                    Op::Put(key, value) => drop(map.insert(key.into(), value.into())),
                    Op::Delete(key) => drop(map.remove(&key)),
                    Op::TakeView => views.push(map.clone()),
                }
            }
            let leaves = map.chunks.iter().map(|chunk| chunk.leaf.memory_bytes());
            let long = Cursor::new(&map.chunks, KeyRange::ALL).map(|(leaf, place)| match leaf.at(place) {
                Pair::Long(handle) => long_bytes(Some(handle)),
                Pair::Short { .. } => 0,
            });
            prop_assert_eq!(map.memory_bytes(), leaves.chain(long).sum::<usize>());
            for (key, _) in map.scan(KeyRange::ALL, usize::MAX, Direction::Forward) {
                map.remove(&key);
            }
            prop_assert_eq!(map.memory_bytes(), 0);
        }

        #[test]
        fn consecutive_deletions_leave_a_tidy_map(
            kept in prop::collection::vec(prop::bool::weighted(0.2), 0..120), is_descending: bool,
        ) {
            let mut model: Model = (0..kept.len() as u8).map(|n| (vec![n], vec![n; 510])).collect();
            let mut map = OrderedMap::from_sorted(model.clone().into_iter().map(|(k, v)| Ok((k.into(), v.into())))).unwrap();
            let (view, before, mut batch) = (map.clone(), model.clone(), WriteBatch::new());
            model.retain(|key, _| kept[usize::from(key[0])]);
            before.keys().filter(|key| !model.contains_key(*key)).for_each(|key| batch.delete(key.clone()));
            if is_descending {
                batch.ops.reverse();
            }
            map.write(&batch);
            prop_assert_eq!(map.memory_bytes(), map.chunks.iter().map(|chunk| chunk.leaf.memory_bytes()).sum::<usize>());
            same(&map, &model);
            same(&view, &before);
        }

        #[test]
        fn a_bulk_built_map_is_the_inserted_one(model in prop::collection::btree_map(key(), key(), 0..100)) {
            let pairs = model.iter().map(|(k, v)| Ok((Bytes::copy_from_slice(k), Bytes::copy_from_slice(v))));
            same(&OrderedMap::from_sorted(pairs).unwrap(), &model);
        }

        #[test]
        fn both_ends_of_a_range_meet_once(count in 0u8..60, picks in prop::collection::vec(any::<bool>(), 60)) {
            let map = OrderedMap::from_sorted((0..count).map(|n| Ok((Bytes::from(vec![n]), Bytes::new())))).unwrap();
            let mut range = map.range(KeyRange::ALL);
            let (mut low, mut high) = (0, count);
            for front in picks.into_iter().take(usize::from(count)) {
                let expected = if front { low += 1; low - 1 } else { high -= 1; high };
                let found = if front { range.next() } else { range.next_back() };
                prop_assert_eq!(found.map(|(key, _)| key[0]), Some(expected));
            }
            prop_assert!(range.next().is_none() && range.next_back().is_none());
        }
    }

    #[test]
    fn a_bulk_build_refuses_keys_out_of_order_and_passes_errors_on() {
        let pair = |n: u8| Ok((Bytes::from(vec![n]), Bytes::new()));
        assert!(matches!(OrderedMap::from_sorted([pair(1), pair(1)]), Err(Error::Invalid { .. })));
        let across_chunks = (0..=CHUNK_FILL as u8).map(pair).chain([pair(0)]);
        assert!(matches!(OrderedMap::from_sorted(across_chunks), Err(Error::Invalid { .. })));
        assert!(matches!(OrderedMap::from_sorted([pair(1), Err(Error::corrupt("x"))]), Err(Error::Corrupt { .. })));
    }

    #[test]
    fn a_write_copies_only_the_chunk_it_changes() {
        let mut map = OrderedMap::from_sorted((0..100u8).map(|n| Ok((Bytes::from(vec![n]), Bytes::new())))).unwrap();
        let view = map.clone();
        map.insert(Bytes::from_static(&[50]), Bytes::from_static(b"new"));
        let shared = map.chunks.iter().zip(view.chunks.iter()).filter(|(a, b)| Arc::ptr_eq(&a.leaf, &b.leaf)).count();
        assert_eq!(shared, map.chunks.len() - 1);
        assert_eq!(view.get(&[50]), Some(&Bytes::new()));
    }

    #[test]
    fn growing_keys_leave_full_chunks_and_removals_leave_few() {
        let mut map = OrderedMap::new();
        for n in 0..1000u16 {
            map.insert(Bytes::copy_from_slice(&n.to_be_bytes()), Bytes::new());
        }
        assert_eq!(map.chunks.len(), 1000 / CHUNK_MAX);
        for n in (0..1000u16).filter(|n| n % 10 != 0) {
            map.remove(&n.to_be_bytes());
        }
        check_shape(&map);
        assert_eq!(map.len(), 100);
        assert!(map.chunks.len() <= 2 * 100 / CHUNK_MIN, "{} chunks for 100 pairs", map.chunks.len());
    }
}
