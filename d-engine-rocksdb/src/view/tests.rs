//! Scans across deleted keys.

use std::collections::BTreeSet;
use std::ops::Bound;

use d_engine_core::{KvStore, WriteBatch, WriteOp};
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

use super::*;
use crate::RocksKvStore;

fn key(number: u32) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn write(store: &RocksKvStore, numbers: impl IntoIterator<Item = u32>, is_put: bool) {
    let op = |number| if is_put { WriteOp::Put(key(number), Bytes::new()) } else { WriteOp::Delete(key(number)) };
    store.write(WriteBatch { ops: numbers.into_iter().map(op).collect() }).unwrap();
}

#[test]
fn a_queue_costs_the_same_however_many_jobs_have_passed_through_it() {
    set_perf_stats(PerfStatsLevel::EnableCount);
    for direction in [Direction::Forward, Direction::Backward] {
        for (waiting, stuck) in [(0, 0), (10, 0), (0, 1), (10, 1)] {
            let job = |number: u32| if direction == Direction::Forward { number } else { !number };
            let (dir, mut counters) = (tempfile::tempdir().unwrap(), PerfContext::default());
            let store = RocksKvStore::open(dir.path()).unwrap();
            write(&store, (0..stuck + waiting).map(job), true);
            for head in stuck..3_000 {
                counters.reset();
                // An idle worker polls before the job arrives.
                assert_eq!(store.scan(KeyRange::ALL, 20, direction).unwrap().len() as u32, stuck + waiting);
                write(&store, [job(head + waiting)], true);
                assert_eq!(store.scan(KeyRange::ALL, 2, direction).unwrap()[stuck as usize].0, key(job(head)));
                write(&store, [job(head)], false);
                let steps =
                    [PerfMetric::NextOnMemtableCount, PerfMetric::PrevOnMemtableCount, PerfMetric::SeekOnMemtableCount];
                let steps: u64 = steps.map(|metric| counters.metric(metric)).iter().sum();
                assert!((1..500).contains(&steps), "{steps} at job {head}: {direction:?}, {waiting}, {stuck}");
            }
        }
    }
}

#[test]
fn scans_of_the_store_and_of_older_views_match_a_model() {
    for seed in 0..8 {
        let (dir, mut random) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(seed));
        let (store, mut model) = (RocksKvStore::open(dir.path()).unwrap(), BTreeSet::new());
        for _ in 0..40 {
            let older = model.clone();
            let mut steps = |view: &dyn KvView| {
                for _ in 0..30 {
                    let (first, is_put) = (random.u32(..1_500), random.bool());
                    let numbers = match random.u8(..8) {
                        0 => vec![first; 100],
                        1..4 => (first..first + random.u32(..if is_put { 100 } else { 400 })).collect(),
                        _ => vec![first],
                    };
                    for number in &numbers {
                        if is_put {
                            model.insert(key(*number))
                        } else {
                            model.remove(&key(*number))
                        };
                    }
                    write(&store, numbers, is_put);
                    let (from, to, limit) = (key(random.u32(..900)), key(random.u32(900..2_000)), random.usize(1..300));
                    let [start, end] = [&from[..], &to[..]]
                        .map(|key| [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][random.usize(..3)]);
                    let (range, direction) =
                        (KeyRange { start, end }, [Direction::Forward, Direction::Backward][random.usize(..2)]);
                    for (found, model) in
                        [(view.scan(range, limit, direction)?, &older), (store.scan(range, limit, direction)?, &model)]
                    {
                        let mut expected: Vec<&Bytes> = model.range::<[u8], _>((start, end)).collect();
                        if direction == Direction::Backward {
                            expected.reverse();
                        }
                        assert!(found.iter().map(|(key, _)| key).eq(expected.into_iter().take(limit)), "seed {seed}");
                    }
                }
                if random.u8(..8) == 0 { store.flush() } else { Ok(()) }
            };
            assert!(store.with_view(&mut steps).unwrap());
        }
    }
}

#[test]
fn a_view_that_is_older_than_the_remembered_puts_records_no_gap() {
    let dir = tempfile::tempdir().unwrap();
    let store = RocksKvStore::open(dir.path()).unwrap();
    write(&store, 0..1_000, false);
    let mut scan_late = |view: &dyn KvView| {
        write(&store, [500], true);
        write(&store, 2_000..100_000, true);
        view.scan(KeyRange::ALL, 1, Direction::Forward).map(|found| assert_eq!(found, []))
    };
    store.with_view(&mut scan_late).unwrap();
    assert_eq!(store.scan(KeyRange::ALL, 1, Direction::Forward).unwrap()[0].0, key(500));
}
