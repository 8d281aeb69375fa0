//! Compares the map and its undo log with a `BTreeMap`, under regular history and under batches that merely resemble it.

use std::collections::{BTreeMap, VecDeque};

use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

type Model = BTreeMap<Bytes, Bytes>;

#[derive(Debug, Clone)]
enum Step {
    /// Advances the revision, and writes versions with values of these lengths.
    Add(u64, Vec<(Vec<u8>, usize)>),
    /// Deletes this many pairs, oldest first.
    Compact(usize),
    Put(Near),
    Delete(Near),
    /// Removes an operation from the batch.
    Omit(Index),
    Write([Bound<Near>; 2], usize),
    Reload,
}

/// A key that was written earlier, with bytes removed from its end and others added.
type Near = (Index, usize, Vec<u8>);

fn bytes(len: std::ops::Range<usize>) -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(vec![0, 1, 0xff]), len)
}

fn step() -> impl Strategy<Value = Step> {
    let near = || (any::<Index>(), prop_oneof![Just(0), 0..14usize], prop_oneof![Just(Vec::new()), bytes(0..3)]);
    let bound =
        || prop_oneof![near().prop_map(Bound::Included), near().prop_map(Bound::Excluded), Just(Bound::Unbounded)];
    let key = prop_oneof![20 => bytes(0..3), 1 => (251..255usize).prop_map(|len| vec![7; len])];
    let versions = prop::collection::vec((key, prop_oneof![5 => 0..4usize, 1 => 511..515usize]), 1..4);
    let advance = prop_oneof![200 => 1..3u64, 5 => Just(0), 1 => Just(1 << 30), 1 => Just(1 << 32)];
    prop_oneof![
        60 => (advance, versions).prop_map(|(advance, versions)| Step::Add(advance, versions)),
        8 => (0..25usize).prop_map(Step::Compact),
        2 => near().prop_map(Step::Put),
        2 => near().prop_map(Step::Delete),
        2 => any::<Index>().prop_map(Step::Omit),
        25 => ([bound(), bound()], 0..20usize).prop_map(|(bounds, limit)| Step::Write(bounds, limit)),
        1 => Just(Step::Reload),
    ]
}

fn pairs_of(revision: u64, versions: &[(Vec<u8>, usize)]) -> Vec<(Bytes, Bytes)> {
    let (mut pairs, mut list) = (Vec::new(), Vec::new());
    for (key, len) in versions {
        let escaped: Vec<u8> =
            key.iter().flat_map(|byte| if *byte == 0 { vec![0, 0xff] } else { vec![*byte] }).collect();
        pairs.push((
            [&[2][..], &escaped, &[0, 1], &revision.to_be_bytes()].concat().into(),
            vec![revision as u8; *len].into(),
        ));
        list.extend([&(key.len() as u32).to_le_bytes()[..], key].concat());
    }
    pairs.push(([&[4][..], &revision.to_be_bytes()].concat().into(), list.into()));
    pairs
}

fn compare(map: &StateMap, model: &Model, range: KeyRange<'_>, limit: usize) {
    let all: Vec<_> = model.clone().into_iter().filter(|(key, _)| range.contains(key)).collect();
    assert!(map.scan(range, limit, Direction::Forward).iter().eq(all.iter().take(limit)), "{range:?}");
    assert!(map.scan(range, limit, Direction::Backward).iter().eq(all.iter().rev().take(limit)), "{range:?}");
    assert!(map.count_keys(range).is_none_or(|count| count == all.len() as u64));
    let mut visited = Vec::new();
    let is_visited =
        map.visit_pairs(range, &mut |key, value| visited.push((key.to_vec().into(), value.to_vec().into())));
    assert_eq!(visited, if is_visited { all } else { Vec::new() });
}

proptest! {
    #[test]
    fn it_behaves_like_an_ordered_map(steps in prop::collection::vec(step(), 1..150)) {
        let (mut map, mut model, mut batch) = (StateMap::default(), Model::new(), WriteBatch::new());
        let (mut written, mut retained, mut views) = (vec![Bytes::from("\x03")], VecDeque::new(), Vec::new());
        let mut revision = u64::from(u32::MAX) - 20;
        for step in steps {
            let near = |(index, cut, more): Near| {
                let key = index.get(&written);
                Bytes::from([&key[..key.len().saturating_sub(cut)], &more].concat())
            };
            match step {
                Step::Add(advance, versions) => {
                    revision += advance;
                    for (key, value) in pairs_of(revision, &versions) {
                        written.push(key.clone());
                        retained.push_back(key.clone());
                        batch.put(key, value);
                    }
                }
                Step::Compact(count) => retained.drain(..count.min(retained.len())).for_each(|key| batch.delete(key)),
                Step::Put(key) => batch.put(near(key), "other"),
                Step::Delete(key) => batch.delete(near(key)),
                Step::Omit(_) if batch.ops.is_empty() => {}
                Step::Omit(index) => _ = batch.ops.remove(index.index(batch.ops.len())),
                Step::Reload => map = StateMap::from_sorted(map.pairs().map(Ok)).unwrap(),
                Step::Write(bounds, limit) => {
                    map.write(&batch);
                    for op in batch.ops.drain(..) {
                        match op {
                            WriteOp::Put(key, value) => model.insert(key, value),
                            WriteOp::Delete(key) => model.remove(&key),
                        };
                    }
                    let bounds = bounds.map(|bound| bound.map(near));
                    let [start, end] = bounds.each_ref().map(|bound| bound.as_ref().map(|key| &key[..]));
                    compare(&map, &model, KeyRange { start, end }, limit);
                    prop_assert!(map.get_many(&written).into_iter().eq(written.iter().map(|key| model.get(key).cloned())));
                    views.extend((limit % 3 == 0).then(|| (map.clone(), model.clone())));
                }
            }
        }
        views.iter().for_each(|(view, then)| compare(view, then, KeyRange::ALL, usize::MAX));
        map.write(&WriteBatch { ops: model.into_keys().map(WriteOp::Delete).collect() });
        prop_assert_eq!(map.memory_bytes(), 0);
    }
}

#[test]
fn regular_history_never_reaches_the_ordered_map() {
    let pairs = |revision: u64| pairs_of(revision, &[(vec![revision as u8 % 7], 10), (b"hot".to_vec(), 600)]);
    let mut map = StateMap::default();
    for revision in 1..500 {
        let mut batch = WriteBatch::new();
        pairs(revision).into_iter().for_each(|(key, value)| batch.put(key, value));
        revision.checked_sub(100).into_iter().flat_map(pairs).for_each(|(key, _)| batch.delete(key));
        map.write(&batch);
    }
    assert_eq!((map.mapped_through, map.map.len(), map.pairs().count()), (0, 0, 300));
}
