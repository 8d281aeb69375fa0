//! Returning space in place: how much, and that no pair, view or concurrent write is lost.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;

use d_engine_core::{Bytes, Direction, WriteBatch, WriteOp};
use d_engine_test_suite::{FileSystem, LoopDisk};
use d_engine_types::space::Volume;

use super::*;
use crate::tree::Settings;

const DATA_BYTES: usize = 12 << 20;

type Model = BTreeMap<Bytes, Bytes>;

fn open(dir: &Path) -> RedbKvStore {
    // Reads must reach the file.
    RedbKvStore::open_with(dir, Settings { cache_bytes: 64 << 10, recovers_quickly: true }).unwrap()
}

fn key(number: usize) -> Bytes {
    format!("{number:08}").into()
}

fn filled(dir: &Path, value_bytes: usize) -> (RedbKvStore, Model) {
    let pairs = (0..DATA_BYTES / value_bytes).map(|number| (key(number), vec![number as u8; value_bytes].into()));
    let model: Model = pairs.collect();
    let store = open(dir);
    store.replace_all(&mut model.clone().into_iter().map(Ok)).unwrap();
    (store, model)
}

fn write(store: &RedbKvStore, model: &mut Model, ops: Vec<WriteOp>) {
    for op in ops.clone() {
        match op {
            WriteOp::Put(key, value) => model.insert(key, value),
            WriteOp::Delete(key) => model.remove(&key),
        };
    }
    store.write(WriteBatch { ops }).unwrap();
}

fn delete(store: &RedbKvStore, model: &mut Model, numbers: impl Iterator<Item = usize>) {
    write(store, model, numbers.map(|number| WriteOp::Delete(key(number))).collect());
}

fn live_bytes(model: &Model) -> u64 {
    model.iter().map(|(key, value)| (key.len() + value.len() + 64) as u64).sum()
}

fn file_bytes(store: &RedbKvStore) -> u64 {
    store.commits.directory.store_bytes().unwrap()
}

fn contents(store: &RedbKvStore) -> Model {
    store.scan(KeyRange::ALL, usize::MAX, Direction::Forward).unwrap().into_iter().collect()
}

fn after_a_crash(dir: &Path) -> Model {
    let crashed = tempfile::tempdir().unwrap();
    std::fs::copy(dir.join("store"), crashed.path().join("store")).unwrap();
    contents(&open(crashed.path()))
}

fn btrfs() -> Option<LoopDisk> {
    // Written to the stream itself, because the test harness hides what passing tests print.
    LoopDisk::make(FileSystem::Btrfs).map_err(|why| writeln!(io::stderr(), "btrfs: not checked, {why}")).ok()
}

#[test]
fn scattered_deletions_free_their_space_on_btrfs() {
    let Some(disk) = btrfs() else { return };
    let free_bytes = || Volume::of(disk.dir()).unwrap().free;
    let (store, mut model) = filled(disk.dir(), 16_000);
    rustix::fs::syncfs(File::open(disk.dir()).unwrap()).unwrap();
    let before = free_bytes();
    // Each attempt returns too little to rewrite a group.
    for first in (0..32).step_by(2) {
        delete(&store, &mut model, (first..DATA_BYTES / 16_000).step_by(32));
        assert!(InPlace::new(&store, &|| false).unwrap().punch().unwrap());
    }
    let freed = free_bytes().saturating_sub(before);
    assert!(freed > DATA_BYTES as u64 / 100 * 40, "deleting half of {DATA_BYTES} bytes has freed {freed}");
    assert!(contents(&store) == model && after_a_crash(disk.dir()) == model);
}

#[test]
fn deleting_a_third_returns_its_space_whether_the_keys_are_adjacent_or_scattered() {
    for (value_bytes, step) in [(250_000, 3), (300, 1), (300, 3)] {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut model) = filled(dir.path(), value_bytes);
        let before = file_bytes(&store);
        let third = model.len() / 3;
        delete(&store, &mut model, (0..).step_by(step).take(third));
        let mut in_place = InPlace::new(&store, &|| false).unwrap();
        assert!(in_place.punch().unwrap());
        in_place.pack(live_bytes(&model)).unwrap();
        let after = file_bytes(&store);
        assert!(after < before / 100 * 72, "values of {value_bytes} bytes, step {step}: {after} of {before} bytes");
        assert!(contents(&store) == model && after_a_crash(dir.path()) == model);
        drop(in_place);
        store.scrub(&mut ()).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2, "the scrub has taken a hole for damage");
    }
}

#[test]
fn pairs_that_cannot_be_packed_more_tightly_are_rewritten_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let (store, model) = filled(dir.path(), 300_000);
    let is_packed = || {
        let has_asked = std::cell::Cell::new(false);
        let note = || {
            has_asked.set(true);
            false
        };
        InPlace::new(&store, &note).unwrap().pack(live_bytes(&model)).unwrap();
        has_asked.get()
    };
    assert_eq!([is_packed(), is_packed()], [true, false]);
}

#[test]
fn a_view_keeps_its_pages_until_a_retry() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut model) = filled(dir.path(), 30_000);
    let original = model.clone();
    let punch = || InPlace::new(&store, &|| false)?.punch();
    let viewed = store.with_view(&mut |view| {
        delete(&store, &mut model, 0..400);
        assert!(punch().is_err());
        assert!(view.scan(KeyRange::ALL, usize::MAX, Direction::Forward)?.into_iter().eq(original.clone()));
        Ok(())
    });
    assert!(viewed.unwrap() && punch().unwrap());
    assert!(file_bytes(&store) < 2 << 20, "{}", file_bytes(&store));
}

#[test]
fn writes_that_reuse_free_pages_meanwhile_are_kept_also_after_a_crash() {
    write_between_steps(tempfile::tempdir().unwrap().path());
    if let Some(disk) = btrfs() {
        write_between_steps(disk.dir());
    }
}

fn write_between_steps(dir: &Path) {
    let (store, mut model) = filled(dir, 1_000);
    delete(&store, &mut model, (0..4_000).chain((4_000..12_000).step_by(2)));
    let live_bytes = live_bytes(&model);
    let state = RefCell::new((model, fastrand::Rng::with_seed(1)));
    let between_steps = || {
        let (model, random) = &mut *state.borrow_mut();
        let put = || WriteOp::Put(key(random.usize(..12_000)), vec![random.u8(..); random.usize(..20_000)].into());
        write(&store, model, std::iter::repeat_with(put).take(20).collect());
        // The others stay in the buffer during the next step.
        if random.bool() {
            store.flush().unwrap();
            assert!(after_a_crash(dir) == *model);
        }
        false
    };
    let mut in_place = InPlace::new(&store, &between_steps).unwrap();
    assert!(in_place.punch().unwrap());
    in_place.pack(live_bytes).unwrap();
    assert!(contents(&store) == state.borrow().0);
}

#[test]
fn a_file_that_was_moved_to_the_name_of_the_store_gets_no_holes() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (store, mut model) = filled(dirs[0].path(), 30_000);
    let (_, other) = filled(dirs[1].path(), 30_000);
    delete(&store, &mut model, 0..400);
    std::fs::rename(dirs[1].path().join("store"), dirs[0].path().join("store")).unwrap();
    assert!(!InPlace::new(&store, &|| false).unwrap().punch().unwrap());
    assert!(after_a_crash(dirs[0].path()) == other);
}
