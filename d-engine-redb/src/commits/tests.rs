//! Tests that perform the steps of a commit one at a time.

use std::collections::BTreeMap;

use d_engine_core::{Bytes, Direction, KeyRange, KvView as _};
use redb::backends::InMemoryBackend;

use super::*;
use crate::layers::View;
use crate::tree::Settings;

fn open(dir: &tempfile::TempDir, bytes_max: usize) -> Arc<Commits> {
    let settings = Settings { cache_bytes: 1 << 20, recovers_quickly: false };
    let tree = Tree::create(Arc::new(InMemoryBackend::new()), "store".into(), settings, &[]).unwrap();
    Commits::new(tree, Directory::open(dir.path()).unwrap(), bytes_max)
}

fn put(key: u8) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(vec![key], vec![key; 1000]);
    batch
}

#[test]
fn views_match_a_model_before_during_and_after_commits() {
    let dir = tempfile::tempdir().unwrap();
    let (commits, mut rng) = (open(&dir, 1 << 20), fastrand::Rng::with_seed(1));
    let (mut model, mut views) = (BTreeMap::<Bytes, Bytes>::new(), Vec::new());
    for step in 0..400 {
        let (mut batch, key) = (WriteBatch::new(), Bytes::from(vec![rng.u8(..12)]));
        if rng.bool() {
            batch.put(key.clone(), step.to_string());
            model.insert(key, step.to_string().into());
        } else {
            model.remove(&key);
            batch.delete(key);
        }
        commits.write(batch).unwrap();
        match step % 20 {
            5 => assert!(commits.writer().unwrap().freeze().unwrap()),
            19 => commits.commit_frozen(),
            _ => {}
        }
        views.push((View::of(commits.current()), model.clone()));
    }
    for (step, (view, model)) in views.into_iter().enumerate() {
        (0..12).for_each(|key| assert_eq!(view.get(&[key]).unwrap().as_ref(), model.get(&[key][..]), "step {step}"));
        for limit in [1, 2, 3, usize::MAX] {
            let scan = |direction| view.scan(KeyRange::ALL, limit, direction).unwrap().into_iter();
            assert!(scan(Direction::Forward).eq(model.clone().into_iter().take(limit)), "step {step}");
            assert!(scan(Direction::Backward).eq(model.clone().into_iter().rev().take(limit)), "step {step}");
        }
    }
}

#[test]
fn a_scan_merges_more_changes_than_it_fetches_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let commits = open(&dir, 1 << 20);
    let mut rng = fastrand::Rng::with_seed(1);
    let mut model = BTreeMap::<Bytes, Bytes>::new();
    for layer in ["committed", "frozen", "recent"] {
        let mut batch = WriteBatch::new();
        for _ in 0..400 {
            let key = Bytes::from(rng.u16(..600).to_string());
            if rng.bool() {
                batch.put(key.clone(), layer);
                model.insert(key, layer.into());
            } else {
                model.remove(&key);
                batch.delete(key);
            }
        }
        commits.write(batch).unwrap();
        match layer {
            "committed" => commits.flush().unwrap(),
            "frozen" => assert!(commits.writer().unwrap().freeze().unwrap()),
            _ => {}
        }
    }
    let view = View::of(commits.current());
    for limit in 0..=model.len() + 1 {
        let scan = |direction| view.scan(KeyRange::ALL, limit, direction).unwrap().into_iter();
        assert!(scan(Direction::Forward).eq(model.clone().into_iter().take(limit)), "limit {limit}");
        assert!(scan(Direction::Backward).eq(model.clone().into_iter().rev().take(limit)), "limit {limit}");
    }
}

#[test]
fn a_flush_commits_every_earlier_write_while_buffers_stay_bounded() {
    let dir = tempfile::tempdir().unwrap();
    let commits = open(&dir, 3000);
    thread::scope(|scope| {
        scope.spawn(|| {
            for key in 100..=255 {
                commits.write(put(key)).unwrap();
                assert!(commits.fullness() < BLOCKED_FROM + 0.5);
            }
        });
        for key in 0..30 {
            commits.write(put(key)).unwrap();
            commits.flush().unwrap();
            assert!(commits.current().tree.get(&[key]).unwrap().is_some());
        }
    });
    commits.flush().unwrap();
    commits.join();
    assert_eq!(commits.current().tree.len().unwrap(), 186);
}

#[test]
fn a_failed_background_commit_fails_every_later_write() {
    let dir = tempfile::tempdir().unwrap();
    let commits = open(&dir, 1000);
    commits.current().tree.retire();
    (0..2).for_each(|key| commits.write(put(key)).unwrap());
    assert!(commits.flush().is_err());
    assert!(matches!(commits.write(put(2)), Err(Error::Poisoned { .. })));
    assert!(View::of(commits.current()).get(&[0]).unwrap().is_some());
    commits.join();
}

#[test]
fn damage_that_a_background_job_has_found_is_reported_to_the_next_writer() {
    let dir = tempfile::tempdir().unwrap();
    let commits = open(&dir, 1 << 20);
    assert!(commits.exclusive().unwrap().rebase(Err(Error::corrupt("a page"))).is_err());
    assert!(matches!(commits.writer().map(drop), Err(Error::Corrupt { .. })));
}

#[test]
fn writes_are_spread_over_the_expected_duration_of_a_commit() {
    let state =
        State { running: Some((Instant::now(), 1.0)), pace: Duration::from_secs(30 * 3600), ..State::default() };
    let hours = |fullness| state.delay(fullness).unwrap_or_default().as_secs().div_ceil(3600);
    assert_eq!([0.1, 0.5, 1.0].map(hours), [0, 10, 30]);
    assert_eq!((state.delay(2.0), State::default().delay(2.0)), (Some(Duration::MAX), None));
}

#[test]
fn scans_across_buffered_deletions_start_a_commit() {
    let dir = tempfile::tempdir().unwrap();
    let (commits, mut batch) = (open(&dir, 1 << 20), WriteBatch::new());
    (0..1_000).for_each(|key| batch.delete(key.to_string()));
    commits.write(batch).unwrap();
    for (scans, completed) in [(10, 0), (100, 1)] {
        (0..scans).for_each(|_| {
            assert_eq!(View::of(commits.current()).scan(KeyRange::ALL, 1, Direction::Forward).unwrap(), [])
        });
        commits.relieve_scans();
        commits.join();
        assert_eq!(commits.writer().unwrap().state.completed, completed);
    }
}

#[test]
fn a_commit_stops_pausing_when_a_caller_waits_or_the_next_buffer_fills() {
    let dir = tempfile::tempdir().unwrap();
    let commits = open(&dir, 2_500);
    let pauses = &commits.directory.pauses;
    commits.write(put(0)).unwrap();
    assert!(commits.writer().unwrap().freeze().unwrap());
    pauses.allow(true);
    assert_eq!(
        [1, 2, 3].map(|key| commits.write(put(key)).map(|()| pauses.are_allowed()).unwrap()),
        [true, true, false]
    );
    pauses.allow(true);
    drop(commits.writer().unwrap().wait(Duration::ZERO).unwrap());
    assert!(!pauses.are_allowed());
}
