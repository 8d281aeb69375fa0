//! Compares a wrapped store that has the lowest limits with a store that has none.

#[path = "../../../tests/it/support/hooked.rs"]
mod hooked;

use std::ops::Bound;
use std::sync::LazyLock;

use d_engine_core::Error;
use d_engine_mem::MemKvStore;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use hooked::{HookedStore, SortedPairs, StoreHooks};

const LIMITS: StoreLimits = StoreLimits::LOWEST;
static LARGE: LazyLock<Bytes> = LazyLock::new(|| Vec::from_iter(0..251).repeat(21_000).into());

struct Small {
    has_views: bool,
}

fn open(pairs: &Arc<MemKvStore>, has_views: bool) -> Arc<dyn KvStore> {
    OverflowStore::wrap(Arc::new(HookedStore::new(MemKvStore::clone(pairs), Small { has_views }))).unwrap()
}

impl StoreHooks for Small {
    fn with_view(&self, inner: &dyn KvStore, f: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<bool> {
        Ok(self.has_views && inner.with_view(f)?)
    }

    fn replace_all(&self, inner: &dyn KvStore, sorted: &mut SortedPairs<'_>) -> Result<()> {
        let pairs: Vec<_> = sorted.collect::<Result<_>>()?;
        assert!(pairs.is_sorted_by(|(a, _), (b, _)| a < b));
        inner.replace_all(&mut pairs.into_iter().map(Ok))
    }

    fn store_limits(&self) -> StoreLimits {
        LIMITS
    }
}

fn all(store: &dyn KvStore) -> Vec<(Bytes, Bytes)> {
    store.scan(KeyRange::ALL, usize::MAX, Direction::Forward).unwrap()
}

fn put(store: &dyn KvStore, key: &[u8], value: &'static str) {
    store.write(WriteBatch { ops: vec![WriteOp::Put(key.to_vec().into(), value.into())] }).unwrap();
}

/// Keys with long common prefixes, which end around the boundaries of segments and around the limit.
fn key() -> impl Strategy<Value = Bytes> {
    (select(&[0, 0xff]), select(&[0, 446, 447, 510, 894, 895, 1_400]), vec(select(&[0, 0xff]), 0..2))
        .prop_map(|(fill, len, tail)| [vec![1], vec![fill; len], tail].concat().into())
}

fn bound() -> impl Strategy<Value = Bound<Bytes>> {
    prop_oneof![Just(Bound::Unbounded), key().prop_map(Bound::Included), key().prop_map(Bound::Excluded)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn pairs_of_any_size_read_as_in_a_store_without_limits(
        has_views: bool,
        steps in vec((
            vec((key(), select(&[None, None, Some(0), Some(1), Some(2), Some(3), Some(4), Some((4 << 20) + 1)])), 0..8),
            0..8,
            (bound(), bound(), 0..9_usize, select(&[1, 2_000, usize::MAX])),
        ), 1..16),
    ) {
        let (pairs, model) = (Arc::default(), MemKvStore::new());
        let mut store = open(&pairs, has_views);
        for (writes, action, (start, end, limit, bytes)) in steps {
            let range = KeyRange { start: start.as_ref().map(|key| &key[..]), end: end.as_ref().map(|key| &key[..]) };
            let (keys, mut batch) = (Vec::from_iter(writes.iter().map(|(key, _)| key.clone())), WriteBatch::new());
            for (key, len) in writes {
                match len {
                    Some(len) => batch.put(key, LARGE.slice(limit..limit + len)),
                    None => batch.delete(key),
                }
            }
            store.write(batch.clone()).and(model.write(batch))?;
            match action {
                0 => store = open(&pairs, has_views),
                1 => store.replace_all(&mut all(&model).into_iter().map(Ok))?,
                2 => store.delete_range(range).and(model.delete_range(range))?,
                _ => {}
            }
            for (key, value) in all(&*pairs) {
                prop_assert!(key.len() <= LIMITS.key_bytes() && value.len() <= LIMITS.value_bytes());
            }
            prop_assert!(store.get_many(&keys)? == model.get_many(&keys)?);
            for direction in [Direction::Forward, Direction::Backward] {
                let (found, whole) = (store.scan_within(range, limit, bytes, direction)?, model.scan(range, limit, direction)?);
                let size: usize = found.iter().map(|(key, value)| key.len() + value.len()).sum();
                prop_assert!(whole.starts_with(&found) && (size >= bytes || found.len() == whole.len()));
            }
        }
        // A later version of the backend may declare no limits.
        let store = OverflowStore::wrap(pairs.clone())?;
        prop_assert!(all(&*store) == all(&model));
        store.delete_range(KeyRange::ALL)?;
        prop_assert!(all(&*pairs).is_empty());
    }
}

#[test]
fn a_reader_never_sees_a_partial_batch() {
    for has_views in [false, true] {
        let store = open(&Arc::default(), has_views);
        let keys = [1, 600, 1_000].map(|len| Bytes::from(vec![1; len]));
        put(&*store, &keys[0], "v");
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for n in 0..3_000 {
                    let (old, new) = (keys[n % 3].clone(), keys[(n + 1) % 3].clone());
                    store.write(WriteBatch { ops: vec![WriteOp::Delete(old), WriteOp::Put(new, "v".into())] }).unwrap();
                }
            });
            while !writer.is_finished() {
                assert!(matches!(&all(&*store)[..], [(key, value)] if keys.contains(key) && value == "v"));
            }
        });
    }
}

#[test]
fn a_failed_replacement_keeps_the_longest_key() {
    let (store, key) = (open(&Arc::default(), true), vec![1; StoreLimits::FULL.key_bytes()]);
    put(&*store, &key, "v");
    let pairs = [Ok((vec![2; 600].into(), Bytes::new())), Err(Error::corrupt("snapshot"))];
    store.replace_all(&mut pairs.into_iter()).unwrap_err();
    assert!(all(&*store) == [(key.into(), "v".into())]);
}

#[test]
fn version_1_is_stable_and_damage_and_later_versions_are_reported() {
    let (pairs, key, one) = (Arc::default(), [7; 512], Bytes::from_static(&[0, 0, 0, 0, 0, 0, 0, 1]));
    let store = open(&pairs, true);
    put(&*store, &key, "v");
    let hash = |key: &[u8]| <sha2::Sha256 as sha2::Digest>::digest(key).to_vec();
    let branch = [&b"\xff\x01K"[..], &[0; 32], &[7; 448], &[0]].concat();
    let leaf = [&b"\xff\x01K"[..], &hash(&branch), &[7; 64]].concat();
    let part = Bytes::from([&b"\xff\x01V"[..], &hash(&leaf), &[0; 8]].concat());
    assert_eq!(all(&*pairs), [(branch.into(), one.clone()), (leaf.into(), one), (part.clone(), "v".into())]);

    pairs.write(WriteBatch { ops: vec![WriteOp::Delete(part)] }).unwrap();
    assert!(matches!(store.get(&key), Err(Error::Corrupt { .. })));
    let later = MemKvStore::new();
    put(&later, b"\xff\x02", "");
    assert!(matches!(OverflowStore::wrap(Arc::new(later)), Err(Error::Unsupported { .. })));
}
