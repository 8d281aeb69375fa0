//! Properties that the laws do not cover: disk use, large replacements and the file format.

use std::fs;
use std::ops::{Bound, Range};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use d_engine_core::{Backend, BackendOptions, Bytes, Direction, Error, KeyRange, KvStore, WriteBatch};
use d_engine_redb::{Redb, RedbKvStore};

fn open(dir: &Path) -> RedbKvStore {
    Redb::open_data(dir, &BackendOptions::default()).unwrap()
}

fn pairs(numbers: Range<u8>, value_bytes: usize) -> impl Iterator<Item = (Bytes, Bytes)> {
    numbers.map(move |n| (vec![n].into(), vec![n; value_bytes].into()))
}

fn put(store: &RedbKvStore, pairs: impl Iterator<Item = (Bytes, Bytes)>) {
    let mut batch = WriteBatch::new();
    pairs.for_each(|(key, value)| batch.put(key, value));
    store.write(batch).unwrap();
}

fn contents(store: &RedbKvStore) -> Vec<(Bytes, Bytes)> {
    store.scan(KeyRange::ALL, usize::MAX, Direction::Forward).unwrap()
}

fn disk_bytes(path: impl AsRef<Path>) -> u64 {
    fs::metadata(path).unwrap().blocks() * 512
}

#[test]
fn overwrites_without_a_flush_are_committed_and_reuse_their_space() {
    let (dir, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let store = open(dir.path());
    // 400 MB of writes to 200 kB of data.
    let written: Vec<_> = pairs(0..2, 100_000).collect();
    (0..2000).for_each(|_| put(&store, written.iter().cloned()));
    let bytes = disk_bytes(dir.path().join("store"));
    assert!(bytes < 2 << 20, "{bytes}");
    // This deletes and commits nothing, but waits for the commit in progress.
    store.delete_range(KeyRange::from(&[9])).unwrap();
    fs::copy(dir.path().join("store"), crashed.path().join("store")).unwrap();
    assert!(contents(&open(crashed.path())) == written);
}

#[test]
fn a_view_outlasts_commits() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    put(&store, pairs(0..50, 500));
    store.flush().unwrap();
    put(&store, pairs(50..60, 500));
    let viewed = store.with_view(&mut |view| {
        for value_bytes in 1..6 {
            put(&store, pairs(0..70, value_bytes));
            store.flush()?;
        }
        assert!(view.scan(KeyRange::ALL, usize::MAX, Direction::Forward)?.into_iter().eq(pairs(0..60, 500)));
        Ok(())
    });
    assert!(viewed.unwrap());
}

#[test]
fn a_replacement_is_written_while_it_is_read_and_a_large_deletion_returns_its_space() {
    const VALUE_BYTES: usize = 250_000;
    let dir = tempfile::tempdir().unwrap();
    let (store, mut written) = (open(dir.path()), 0);
    let measure = |_: &(Bytes, Bytes)| written = disk_bytes(dir.path().join("store.new"));
    store.replace_all(&mut pairs(0..80, VALUE_BYTES).inspect(measure).map(Ok)).unwrap();
    assert!(written > 16 << 20, "{written} bytes were on disk before the last pair was read");

    store.delete_range(KeyRange { start: Bound::Excluded(&[1]), end: Bound::Included(&[77]) }).unwrap();
    let bytes = disk_bytes(dir.path().join("store"));
    assert!(bytes < 2 << 20, "{bytes}");
    drop(store);
    let left = pairs(0..2, VALUE_BYTES).chain(pairs(78..80, VALUE_BYTES));
    assert!(contents(&open(dir.path())).into_iter().eq(left));
}

#[test]
fn an_unsorted_replacement_is_rejected_and_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let replaced = store.replace_all(&mut pairs(5..9, 1).chain(pairs(0..1, 1)).map(Ok));
    assert!(matches!(replaced, Err(Error::Invalid { .. })), "{replaced:?}");
    assert!(contents(&store).is_empty() && !dir.path().join("store.new").exists());
}

#[test]
fn a_file_of_version_1_opens() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("store"), include_bytes!("../data/store-1")).unwrap();
    assert!(contents(&open(dir.path())).into_iter().eq(pairs(0..20, 300)));
}

#[derive(Default)]
struct Repairs(Vec<Error>);

impl d_engine_core::Scrubber for Repairs {
    fn pace(&mut self, _: usize) -> Result<(), Error> {
        Ok(())
    }

    fn repaired(&mut self, damage: Error) {
        self.0.push(damage);
    }
}

/// Flips a bit in the value of key 7.
fn corrupt(dir: &Path) {
    use std::os::unix::fs::FileExt as _;
    let path = dir.join("store");
    let at = fs::read(&path).unwrap().windows(500).position(|found| found == [7; 500]).unwrap();
    fs::File::options().write(true).open(path).unwrap().write_all_at(&[6], at as u64 + 100).unwrap();
}

#[test]
fn a_scrub_finds_damage_behind_the_cache_and_repairs_it_from_there() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.replace_all(&mut pairs(0..200, 500).map(Ok)).unwrap();
    let before = contents(&store);
    corrupt(dir.path());
    let mut repairs = Repairs::default();
    (0..2).for_each(|_| store.scrub(&mut repairs).unwrap());
    assert_eq!((repairs.0.len(), fs::read_dir(dir.path()).unwrap().count()), (1, 3), "the damaged file is kept");
    drop(store);
    assert!(contents(&open(dir.path())) == before);
}

#[test]
fn a_scrub_reports_damage_in_a_page_that_was_never_read() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).replace_all(&mut pairs(0..200, 500).map(Ok)).unwrap();
    corrupt(dir.path());
    let scrubbed = open(dir.path()).scrub(&mut ());
    assert!(matches!(&scrubbed, Err(Error::Corrupt { place, .. }) if place.contains("store")), "{scrubbed:?}");
}

#[test]
fn a_scrub_finds_nothing_while_the_file_grows_shrinks_and_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut repairs) = (open(dir.path()), Repairs::default());
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 0..30 {
                put(&store, pairs(0..60, 1000 * round));
                store.flush().unwrap();
                match round % 5 {
                    2 => store.delete_range(KeyRange::ALL).unwrap(),
                    4 => store.replace_all(&mut pairs(0..9, 50).map(Ok)).unwrap(),
                    _ => {}
                }
            }
        });
        while !writer.is_finished() {
            store.scrub(&mut repairs).unwrap();
        }
    });
    assert!(repairs.0.is_empty(), "{:?}", repairs.0);
}

#[cfg(target_os = "linux")]
#[test]
fn a_replacement_stays_in_the_directory_that_was_opened() {
    let root = tempfile::tempdir().unwrap();
    let [dir, volume, hidden] = ["kv", "volume", "hidden"].map(|name| root.path().join(name));
    put(&open(&volume), pairs(0..1, 1));
    let store = open(&dir);
    fs::rename(&dir, &hidden).unwrap();
    fs::rename(&volume, &dir).unwrap();
    store.replace_all(&mut pairs(1..2, 1).map(Ok)).unwrap();
    drop(store);
    assert_eq!(contents(&open(&dir)), Vec::from_iter(pairs(0..1, 1)));
    assert_eq!(contents(&open(&hidden)), Vec::from_iter(pairs(1..2, 1)));
}

#[test]
fn a_scan_stops_at_its_byte_limit_when_large_values_follow_small_ones() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    put(&store, pairs(0..100, 1).chain(pairs(101..200, 10_000)));
    store.flush().unwrap();
    put(&store, pairs(100..101, 10_000));
    assert!(store.scan_within(KeyRange::ALL, 1024, 25_000, Direction::Forward).unwrap() == contents(&store)[..103]);
}

#[test]
fn a_new_log_is_in_files_with_a_placeholder_that_a_reader_of_version_1_refuses() {
    let (dir, options) = (tempfile::tempdir().unwrap(), BackendOptions::default());
    for _ in ["new", "after damage to the placeholder"] {
        drop(Redb::open_log(dir.path(), &options).unwrap());
        assert!(dir.path().join("wal").is_dir());
        let refused = Redb::open_data(dir.path(), &options);
        assert!(matches!(refused, Err(Error::Unsupported { .. })), "{refused:?}");
        fs::write(dir.path().join("store"), "damaged").unwrap();
    }
}

#[test]
fn a_log_in_redb_stays_there_even_if_its_file_is_lost() {
    let (dir, options) = (tempfile::tempdir().unwrap(), BackendOptions::default());
    drop(open(dir.path()));
    drop(Redb::open_log(dir.path(), &options).unwrap());
    fs::remove_file(dir.path().join("store")).unwrap();
    assert!(matches!(Redb::open_log(dir.path(), &options), Err(Error::Corrupt { .. })));
    assert!(!dir.path().join("wal").exists());
}

#[test]
fn reclaiming_follows_the_writes_and_a_crash_at_any_step_keeps_them() {
    let dir = tempfile::tempdir().unwrap();
    let (store, file) = (open(dir.path()), dir.path().join("store"));
    put(&store, pairs(0..160, 120_000));
    store.flush().unwrap();
    let mut batch = WriteBatch::new();
    (40..159).for_each(|key| batch.delete(vec![key]));
    store.write(batch).unwrap();
    let after_a_crash = || {
        let crashed = tempfile::tempdir().unwrap();
        for file in fs::read_dir(dir.path()).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), crashed.path().join(file.file_name())).unwrap();
        }
        contents(&open(crashed.path()))
    };
    store.reclaim_space(0, &|| true).unwrap();
    assert!(disk_bytes(&file) > 16 << 20 && !dir.path().join("store.new").exists());

    let steps = std::cell::RefCell::new(Vec::new());
    let between_steps = || {
        // Keys on both sides of the copy's position.
        let (step, mut batch) = (steps.borrow().len() as u8, WriteBatch::new());
        for key in [step, 37 + step] {
            batch.delete(vec![key]);
            batch.put(vec![key, 0], "new");
        }
        store.write(batch).unwrap();
        store.flush().unwrap();
        assert!(after_a_crash() == contents(&store));
        put(&store, pairs(10..11, step.into()));
        steps.borrow_mut().push(contents(&store));
        false
    };
    store.reclaim_space(0, &between_steps).unwrap();
    let [_, _, last] = &steps.into_inner()[..] else { panic!("expected two parts and the last round") };
    assert!(contents(&store) == *last && after_a_crash() == *last);
    assert!(disk_bytes(&file) < 8 << 20);
}

#[test]
fn a_long_view_enlarges_the_file_until_the_space_is_reclaimed() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let size = || disk_bytes(dir.path().join("store"));
    let overwrite = || {
        for _ in 0..12 {
            put(&store, pairs(0..16, 120_000));
            store.flush().unwrap();
        }
        Ok(())
    };
    overwrite().unwrap();
    let usual = size();
    assert!(!store.is_bloated());
    store.with_view(&mut |_| overwrite()).unwrap();
    assert!(store.is_bloated());
    assert!(size() > 2 * usual, "{} bytes, after {usual}", size());
    store.reclaim_space(16 * 120_000, &|| false).unwrap();
    assert!(!store.is_bloated());
    assert!(size() <= usual, "{} bytes, after {usual}", size());
    assert!(contents(&store).into_iter().eq(pairs(0..16, 120_000)));
}
