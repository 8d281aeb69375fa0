//! Compares the provided views with those of a store that has its own.

use std::ops::Bound;

use d_engine_mem::MemKvStore;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum Step {
    Write(Vec<(u8, Option<u8>)>),
    Replace(Vec<(u8, u8)>),
    /// Moves the replaced values of all views to their files.
    Spill,
    Open,
    Close,
    Read(Bound<[u8; 1]>, Bound<[u8; 1]>, usize, usize),
}

fn step() -> impl Strategy<Value = Step> {
    let key = || 0u8..40;
    let bound = || {
        prop_oneof![
            key().prop_map(|it| Bound::Included([it])),
            key().prop_map(|it| Bound::Excluded([it])),
            Just(Bound::Unbounded)
        ]
    };
    prop_oneof![
        8 => vec((key(), any::<Option<u8>>()), 0..30).prop_map(Step::Write),
        1 => btree_map(key(), any::<u8>(), 0..20).prop_map(|pairs| Step::Replace(pairs.into_iter().collect())),
        4 => Just(Step::Spill),
        4 => Just(Step::Open),
        2 => Just(Step::Close),
        8 => (bound(), bound(), 0usize..30, 1usize..30).prop_map(|(start, end, limit, bytes)| Step::Read(start, end, limit, bytes)),
    ]
}

fn batch(ops: &[(u8, Option<u8>)]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for (key, value) in ops {
        match value {
            Some(value) => batch.put(vec![*key], vec![*value]),
            None => batch.delete(vec![*key]),
        }
    }
    batch
}

fn run(
    ours: &UndoStore,
    real: &MemKvStore,
    views: &[[&dyn KvView; 2]],
    steps: &mut dyn Iterator<Item = Step>,
) -> Result<()> {
    while let Some(step) = steps.next() {
        match step {
            Step::Write(ops) => ours.write(batch(&ops)).and(real.write(batch(&ops)))?,
            Step::Replace(pairs) => {
                let pairs = || pairs.iter().map(|(key, value)| Ok((vec![*key].into(), vec![*value].into())));
                ours.replace_all(&mut pairs()).and(real.replace_all(&mut pairs()))?;
            }
            Step::Spill => {
                for view in &*lock(&ours.views) {
                    view.get(&[0])?;
                    view.spill_above(0, &std::env::temp_dir());
                    assert_eq!(view.bytes(), 0);
                }
            }
            Step::Open => {
                ours.with_view(&mut |one| {
                    real.with_view(&mut |other| run(ours, real, &[views, &[[one, other]]].concat(), steps)).map(drop)
                })?;
            }
            Step::Close if views.is_empty() => {}
            Step::Close => break,
            Step::Read(start, end, limit, bytes) => {
                let range = KeyRange { start: start.as_ref().map(|it| &it[..]), end: end.as_ref().map(|it| &it[..]) };
                for [one, other] in views {
                    assert_eq!(one.get(&[limit as u8])?, other.get(&[limit as u8])?);
                    for direction in [Direction::Forward, Direction::Backward] {
                        let mut expected = other.scan(range, limit, direction)?;
                        assert_eq!(one.scan(range, limit, direction)?, expected);
                        expected.truncate(bytes.div_ceil(2));
                        assert_eq!(one.scan_within(range, limit, bytes, direction)?, expected);
                    }
                }
            }
        }
        // A crash loses the wrapper, and leaves this.
        let all = |store: &dyn KvStore| store.scan(KeyRange::ALL, usize::MAX, Direction::Forward);
        assert_eq!(all(&*ours.inner)?, all(real)?);
    }
    Ok(())
}

fn store(bytes_max: usize) -> UndoStore {
    let shared = UndoShared { bytes_max: bytes_max.into(), ..UndoShared::default() };
    UndoStore::new(Arc::new(MemKvStore::new()), Arc::new(shared))
}

proptest! {
    #[test]
    fn views_and_the_contents_after_a_crash_equal_those_of_a_store_with_views(steps in vec(step(), 0..60)) {
        let ours = store(BYTES_MAX);
        run(&ours, &MemKvStore::new(), &[], &mut steps.into_iter()).unwrap();
        prop_assert!(lock(&ours.views).is_empty());
    }
}

#[test]
fn writes_continue_beyond_the_memory_of_a_view_that_is_being_read() {
    let (store, dir) = (store(1), tempfile::tempdir().unwrap());
    *lock(&store.shared.directory) = Some(dir.path().into());
    store.write(batch(&[(0, Some(0))])).unwrap();
    let open = store.open(None);
    let before = store.scan(KeyRange::ALL, 9, Direction::Forward).unwrap();
    for number in 1..100 {
        store.write(batch(&[(0, Some(number)), (number, Some(number))])).unwrap();
        assert_eq!(open.view.scan(KeyRange::ALL, 9, Direction::Forward).unwrap(), before);
    }
}

#[test]
fn a_view_that_is_not_being_read_gets_no_disk_space() {
    let store = store(BYTES_MAX);
    let open = store.open(None);
    open.view.get(&[0]).unwrap();
    let is_spilled = |key| {
        store.write(batch(&[(key, Some(1))])).unwrap();
        open.view.spill_above(0, &std::env::temp_dir());
        open.view.bytes() == 0
    };
    assert_eq!([1, 2].map(is_spilled), [true, false]);
}

#[test]
fn a_write_waits_while_a_view_holds_too_much_and_cannot_spill() {
    let store = store(1);
    *lock(&store.shared.directory) = Some("missing".into());
    let open = store.open(None);
    open.view.get(&[0]).unwrap();
    store.write(batch(&[(1, Some(1))])).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| store.write(batch(&[(2, Some(2))])).unwrap());
        while !store.shared.is_full.load(Ordering::Relaxed) {
            std::thread::yield_now();
        }
        assert_eq!((open.view.get(&[1]).unwrap(), store.get(&[2]).unwrap()), (None, None));
        drop(open);
    });
    assert!(store.get(&[2]).unwrap().is_some());
}

#[test]
fn one_large_batch_also_waits_at_a_lowered_limit() {
    const VALUE_BYTES: usize = 4 << 10;
    const LIMIT: usize = 64 * VALUE_BYTES;
    let store = store(LIMIT);
    let puts =
        |len| WriteBatch { ops: (0..=255).map(|key| WriteOp::Put(vec![key].into(), vec![0; len].into())).collect() };
    store.write(puts(VALUE_BYTES)).unwrap();
    let open = store.open(None);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| store.write(puts(1)).unwrap());
        while !store.shared.is_full.load(Ordering::Relaxed) && !writer.is_finished() {
            std::thread::yield_now();
        }
        let held = open.view.bytes();
        drop(open);
        assert!((LIMIT..2 * LIMIT).contains(&held), "{held}");
    });
    assert_eq!(store.get(&[255]).unwrap().unwrap().len(), 1);
}

#[test]
fn replacing_a_large_store_fails_its_views() {
    let store = store(1);
    store.write(batch(&[(1, Some(1))])).unwrap();
    let open = store.open(None);
    store.replace_all(&mut std::iter::empty()).unwrap();
    assert!(open.view.get(&[1]).is_err() && open.view.scan(KeyRange::ALL, 1, Direction::Forward).is_err());
}
