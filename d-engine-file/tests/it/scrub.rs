//! Scrubbing open stores, and salvaging a log that cannot be opened.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use d_engine_core::{
    Entry, Error, HardState, KvStore, LogId, LogStore, MetaStore, Result, Scrubber, StorageEngine, WriteBatch,
};
use d_engine_file::vfs::sim::SimDisk;
use d_engine_file::{FileKvStore, FileLogStore, FileStorageEngine, LogRemains};

use crate::common::{Model, content, entries, image, long_entry, now, open, patch, scratch, segments, small, tiny};

#[derive(Default)]
struct Repairs(Vec<String>);

impl Scrubber for Repairs {
    fn pace(&mut self, _: usize) -> Result<()> {
        Ok(())
    }

    fn repaired(&mut self, damage: Error) {
        self.0.push(damage.to_string());
    }
}

fn scrub(log: &FileLogStore) -> Result<Vec<String>> {
    let mut repairs = Repairs::default();
    now(log.scrub(&mut repairs)).map(|()| repairs.0)
}

/// Writes 30 entries in batches of three, which fill several segments.
fn fill(log: &FileLogStore) -> Vec<Entry> {
    let all: Vec<_> = (1..=30).map(|index| long_entry(index, 1 + index / 20, 900)).collect();
    for batch in all.chunks(3) {
        now(log.persist_entries(batch.to_vec())).unwrap();
        now(log.flush()).unwrap();
    }
    all
}

fn position(bytes: &[u8], entry: &Entry) -> Option<usize> {
    bytes.windows(28).position(|found| found == &entry.encoded()[..28])
}

/// Flips a bit in the data of an entry, and returns its segment.
fn corrupt(dir: &Path, entry: &Entry) -> PathBuf {
    let find = |path: PathBuf| Some((position(&std::fs::read(&path).unwrap(), entry)?, path));
    let (at, path) = segments(dir).into_iter().find_map(find).unwrap();
    patch(&path, |bytes| bytes[at + 50] ^= 1);
    path
}

#[test]
fn a_scrub_finds_nothing_while_the_log_is_written_truncated_and_purged() {
    let dir = scratch();
    let log = FileStorageEngine::open_with(dir.path(), &tiny()).unwrap().log_store();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                assert_eq!(scrub(&log).unwrap(), [""; 0]);
            }
        });
        let (mut model, mut rng) = (Model::default(), fastrand::Rng::with_seed(1));
        let written = (0..2000).try_for_each(|_| {
            let call = model.random_call(&mut rng);
            model.apply(&call);
            call.run(&log)
        });
        is_done.store(true, Ordering::Relaxed);
        written.unwrap();
    });
}

#[test]
fn any_damage_to_a_log_whose_entries_are_in_memory_is_repaired_or_harmless() {
    let (mut rng, mut repaired) = (fastrand::Rng::with_seed(2), 0);
    let mut options = small();
    options.tail_cache_bytes = 1 << 20;
    for trial in 0..60 {
        let dir = scratch();
        let log = FileStorageEngine::open_with(dir.path(), &options).unwrap().log_store();
        fill(&log);
        now(log.purge(LogId::new(1, rng.u64(0..8)))).unwrap();
        let (before, file) = (content(&log), rng.choice(segments(dir.path())).unwrap());
        // Every other trial hits the header or the seal.
        patch(&file, |bytes| bytes[rng.usize(..if trial % 2 == 0 { 4300 } else { 16_000 })] ^= 4);
        let repairs = scrub(&log).unwrap();
        assert_eq!(file.with_extension("damaged").exists(), !repairs.is_empty(), "trial {trial}");
        assert!(repairs.iter().all(|damage| damage.contains(file.to_str().unwrap())), "trial {trial}: {repairs:?}");
        repaired += repairs.len();
        drop(log);
        assert_eq!(content(&open(dir.path())), before, "trial {trial}");
        assert!(d_engine_file::inspect(dir.path()).unwrap().damage.is_empty(), "trial {trial}");
    }
    assert!(repaired >= 30, "{repaired}");
}

#[test]
fn an_unreadable_entry_is_reported_until_it_is_purged_and_then_its_segment_is_set_aside() {
    for damaged in [2, 28] {
        let dir = scratch();
        let log = open(dir.path());
        let all = fill(&log);
        let file = corrupt(dir.path(), &all[damaged - 1]);
        for _ in 0..2 {
            let Err(Error::Corrupt { place, indexes: Some(indexes) }) = scrub(&log) else { panic!("not found") };
            assert!(indexes.contains(&(damaged as u64)) && place.contains(file.to_str().unwrap()), "{place}");
        }
        now(log.purge(all[damaged - 1].id())).unwrap();
        assert!(scrub(&log).unwrap().is_empty() && file.with_extension("damaged").exists());
        drop(log);
        assert_eq!(content(&open(dir.path())).1, all[damaged..]);
    }
}

#[test]
fn a_power_cut_while_entries_are_moved_loses_none_of_them() {
    let open = |disk: &SimDisk| FileStorageEngine::open_on(Arc::new(disk.clone()), "data", &small()).unwrap();
    for operations in 0.. {
        let disk = SimDisk::new();
        let log = open(&disk).log_store();
        let all = fill(&log);
        let first = Path::new("data/wal/0000000000000001.wal");
        // In a batch header, which only a scrub reads.
        disk.damage(first, |bytes| bytes[4100] ^= 1).unwrap();
        disk.burn_after(operations);
        let is_complete = scrub(&log).is_ok_and(|repairs| repairs.len() == 1) && !disk.is_dead();
        for seed in 0..4 {
            assert_eq!(content(&open(&disk.after_power_cut(seed)).log_store()).1, all, "{operations}, seed {seed}");
        }
        if is_complete {
            break;
        }
        assert!(operations < 200, "the scrub never completes");
    }
}

#[test]
fn a_scrub_restores_a_vote_whose_two_copies_are_both_damaged() {
    let dir = scratch();
    let meta = FileStorageEngine::open(dir.path()).unwrap().meta_store();
    let vote = HardState::new(5, Some(2), None);
    meta.save_hard_state(&vote).unwrap();
    patch(&dir.path().join("hard_state"), |bytes| [40, 2 * 4096 + 40].into_iter().for_each(|at| bytes[at] ^= 1));
    let mut repairs = Repairs::default();
    (0..2).for_each(|_| meta.scrub(&mut repairs).unwrap());
    assert_eq!((repairs.0.len(), meta.load_hard_state().unwrap()), (1, Some(vote)));
}

#[test]
fn a_damaged_checkpoint_is_kept_and_written_again() {
    let dir = scratch();
    let store = FileKvStore::open(dir.path()).unwrap();
    let mut batch = WriteBatch::new();
    batch.put("key", vec![7; 500]);
    store.write(batch).and_then(|()| store.flush()).unwrap();
    patch(&dir.path().join("checkpoint"), |bytes| bytes[300] ^= 1);
    assert!(matches!(FileKvStore::check(dir.path()), Err(Error::Corrupt { .. })));
    let mut repairs = Repairs::default();
    (0..2).for_each(|_| store.scrub(&mut repairs).unwrap());
    assert_eq!((repairs.0.len(), std::fs::read_dir(dir.path()).unwrap().count()), (1, 3));
    drop(store);
    assert_eq!(FileKvStore::open(dir.path()).unwrap().get(b"key").unwrap().unwrap().len(), 500);
}

#[test]
fn the_copy_of_a_damaged_checkpoint_never_takes_the_space_that_the_new_one_needs() {
    let disk = SimDisk::new();
    let open = || FileKvStore::open_on(Arc::new(disk.clone()), "kv").unwrap();
    let (store, mut batch, mut rng) = (open(), WriteBatch::new(), fastrand::Rng::with_seed(1));
    batch.put("key", (0..100_000).map(|_| rng.u8(..)).collect::<Vec<_>>());
    store.write(batch).and_then(|()| store.flush()).unwrap();
    disk.damage(Path::new("kv/checkpoint"), |bytes| bytes[300] ^= 1).unwrap();
    disk.set_capacity(Some(disk.used() + 150_000));
    let mut repairs = Repairs::default();
    store.scrub(&mut repairs).unwrap();
    drop(store);
    assert_eq!((repairs.0.len(), open().get(b"key").unwrap().unwrap().len()), (1, 100_000));
}

/// Returns the entries from `first` up to the next gap.
fn readable(remains: &mut LogRemains, first: u64) -> Vec<Entry> {
    let mut found = Vec::new();
    loop {
        let more = remains.entries(first + found.len() as u64).unwrap();
        if more.is_empty() {
            return found;
        }
        found.extend(more);
    }
}

#[test]
fn the_remains_of_an_intact_log_are_the_log() {
    for seed in 0..20 {
        let dir = scratch();
        let log = FileStorageEngine::open_with(dir.path(), &tiny()).unwrap().log_store();
        let (mut model, mut rng) = (Model::default(), fastrand::Rng::with_seed(seed));
        for _ in 0..60 {
            let call = model.random_call(&mut rng);
            model.apply(&call);
            call.run(&log).unwrap();
        }
        drop(log);
        let mut remains = LogRemains::read(dir.path());
        assert_eq!(readable(&mut remains, model.purged.index + 1), model.entries, "seed {seed}");
        assert_eq!(remains.last_index(), model.last().index, "seed {seed}");
    }
}

#[test]
fn the_remains_lack_only_the_damaged_entry_and_never_revive_a_replaced_one() {
    let dir = scratch();
    let log = open(dir.path());
    let mut all = fill(&log);
    all.splice(26.., [long_entry(27, 9, 900)].into_iter().chain(entries(28..=28, 9)));
    now(log.replace_from(27, all[26..].to_vec())).unwrap();
    drop(log);
    corrupt(dir.path(), &all[4]);
    corrupt(dir.path(), &all[26]);
    std::fs::remove_file(dir.path().join("log_state")).unwrap();
    let before = image(dir.path());
    let mut remains = LogRemains::read(dir.path());
    assert_eq!(readable(&mut remains, 1), all[..4]);
    assert_eq!(readable(&mut remains, 6), all[5..26]);
    assert_eq!((readable(&mut remains, 28), remains.last_index()), (all[27..].to_vec(), 28));
    assert!(image(dir.path()) == before);
}

/// Ends a fault during the pause.
struct Passing<F>(Option<F>);

impl<F: FnOnce() + Send> Scrubber for Passing<F> {
    fn pace(&mut self, _: usize) -> Result<()> {
        Ok(())
    }

    fn pause(&mut self) -> Result<()> {
        self.0.take().expect("one pause")();
        Ok(())
    }

    fn repaired(&mut self, damage: Error) {
        panic!("repaired: {damage}");
    }
}

#[test]
fn a_scrub_repairs_nothing_that_is_intact_after_a_pause() {
    let dir = scratch();
    let engine = FileStorageEngine::open_with(dir.path().join("log"), &small()).unwrap();
    let (log, meta) = (engine.log_store(), engine.meta_store());
    let store = FileKvStore::open(dir.path().join("kv")).unwrap();
    let mut batch = WriteBatch::new();
    batch.put("key", vec![7; 9000]);
    store.write(batch).and_then(|()| store.flush()).unwrap();
    fill(&log);
    for name in ["log/hard_state", "log/wal/0000000000000001.wal", "kv/checkpoint"] {
        let flip = || patch(&dir.path().join(name), |bytes| [40, 4100].into_iter().for_each(|at| bytes[at] ^= 1));
        flip();
        let mut scrubber = Passing(Some(flip));
        meta.scrub(&mut scrubber).and_then(|()| now(log.scrub(&mut scrubber))).unwrap();
        store.scrub(&mut scrubber).unwrap();
        assert!(scrubber.0.is_none(), "{name}");
    }
}
