//! Behaviour specific to this backend: failures poison the store, detectable damage is reported, and files are closed promptly.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::{
    Backend, Entry, EntryKind, Error, HardState, KvStore, LogId, LogStore, MetaStore, StorageEngine, WriteBatch,
};
use d_engine_sled::{Sled, SledKvStore, SledLogStore, SledStorageEngine};

fn entries(range: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
    range.map(|index| Entry::new(index, 1, EntryKind::Command, format!("entry {index}"))).collect()
}

fn open(dir: &Path) -> Arc<SledLogStore> {
    SledStorageEngine::open(dir).unwrap().log_store()
}

/// Makes the next sync fail: among the files of large values there is one that cannot be opened.
fn break_syncs(dir: &Path) {
    std::os::unix::fs::symlink("itself", dir.join("sled/blobs/itself")).unwrap();
}

fn mend_syncs(dir: &Path) {
    std::fs::remove_file(dir.join("sled/blobs/itself")).unwrap();
}

fn is_poisoned<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::Poisoned { .. }))
}

#[tokio::test]
async fn a_failed_sync_poisons_the_log_until_it_is_reopened() {
    let dir = tempfile::tempdir().unwrap();
    let engine = SledStorageEngine::open(dir.path()).unwrap();
    let (log, meta) = (engine.log_store(), engine.meta_store());
    drop(engine);
    log.persist_entries(entries(1..=3)).await.unwrap();
    break_syncs(dir.path());
    assert!(matches!(log.flush().await, Err(Error::Io { .. })));

    mend_syncs(dir.path());
    assert!(is_poisoned(log.flush().await), "a failed sync is not tried again");
    assert!(is_poisoned(log.persist_entries(entries(4..=4)).await));
    assert!(is_poisoned(log.truncate(2).await));
    assert!(is_poisoned(log.replace_from(2, entries(2..=2)).await));
    assert!(is_poisoned(log.purge(LogId::new(1, 1)).await));
    assert!(is_poisoned(log.reset().await));
    assert!(is_poisoned(meta.save_hard_state(&HardState::new(1, None, None))));
    assert_eq!(log.get_entries(1..=9).await.unwrap(), entries(1..=3), "reads go on");

    drop((log, meta));
    let log = open(dir.path());
    log.persist_entries(entries(log.last_index() + 1..=9)).await.unwrap();
    log.flush().await.unwrap();
}

#[test]
fn a_failed_sync_poisons_the_data_until_it_is_reopened() {
    let dir = tempfile::tempdir().unwrap();
    let store = SledKvStore::open(dir.path()).unwrap();
    let put = |store: &SledKvStore| {
        let mut batch = WriteBatch::new();
        batch.put("key", "value");
        store.write(batch)
    };
    put(&store).unwrap();
    break_syncs(dir.path());
    assert!(matches!(store.flush(), Err(Error::Io { .. })));
    mend_syncs(dir.path());
    assert!(is_poisoned(put(&store)));
    assert!(is_poisoned(store.flush()));
    assert!(is_poisoned(store.replace_all(&mut std::iter::empty())));
    assert_eq!(store.get(b"key").unwrap(), Some(Bytes::from_static(b"value")));
    drop(store);
    put(&SledKvStore::open(dir.path()).unwrap()).unwrap();
}

#[test]
fn a_replacement_is_a_new_database_even_while_space_is_being_returned() {
    let dir = tempfile::tempdir().unwrap();
    let store = SledKvStore::open(dir.path()).unwrap();
    let databases = || ["sled", "sled-copy"].map(|name| dir.path().join(name).exists());
    let pairs = |count: u8| (0..count).map(move |key| Ok((vec![key].into(), vec![count; 1 << 20].into())));
    store.replace_all(&mut pairs(17)).unwrap();
    assert_eq!(databases(), [false, true]);
    store.replace_all(&mut pairs(1).chain([Err(Error::corrupt("the snapshot"))])).unwrap_err();
    assert_eq!(databases(), [false, true]);

    let (copying, is_copying) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        let store = &store;
        scope.spawn(move || store.reclaim_space(0, &|| copying.send(()).is_err()).unwrap());
        is_copying.recv().unwrap();
        store.replace_all(&mut pairs(2)).unwrap();
    });
    assert_ne!(databases(), [true, true]);
    // The chunks of a new value must not take the place of those that were written before the database was reopened.
    let mut batch = WriteBatch::new();
    batch.put("later", vec![9; 1 << 20]);
    store.write(batch).unwrap();
    drop(store);
    let store = SledKvStore::open(dir.path()).unwrap();
    assert!(store.get(&[0]).unwrap().unwrap() == vec![2; 1 << 20]);
    assert!(store.get(&[2]).unwrap().is_none());
}

#[test]
fn a_copy_that_is_reopened_with_the_full_cache_misses_no_write() {
    let dir = tempfile::tempdir().unwrap();
    drop(SledKvStore::open(dir.path()).unwrap());
    // A leftover generation is worth a copy at any size.
    sled::open(dir.path().join("sled")).unwrap().open_tree("data-0000000000000001").unwrap().flush().unwrap();
    let store = open_once_released(dir.path());
    let mut written = 0_u32;
    std::thread::scope(|scope| {
        let copying = scope.spawn(|| store.reclaim_space(9 << 20, &|| false).unwrap());
        while !copying.is_finished() {
            let mut batch = WriteBatch::new();
            batch.put(written.to_be_bytes().to_vec(), "value");
            store.write(batch).unwrap();
            written += 1;
            std::thread::sleep(std::time::Duration::from_micros(200));
        }
    });
    assert!(!dir.path().join("sled").exists());
    assert_eq!((0..written).find(|key| store.get(&key.to_be_bytes()).unwrap().is_none()), None);
}

#[test]
fn the_generation_that_an_earlier_version_installed_stays_current() {
    let dir = tempfile::tempdir().unwrap();
    drop(SledKvStore::open(dir.path()).unwrap());
    let db = sled::open(dir.path().join("sled")).unwrap();
    db.open_tree("meta").unwrap().insert("generation", &3u64.to_be_bytes()).unwrap();
    db.open_tree("data-0000000000000003").unwrap().insert("key", "installed").unwrap();
    db.open_tree("data-0000000000000004").unwrap().insert("key", "interrupted").unwrap();
    db.flush().unwrap();
    drop(db);
    let store = open_once_released(dir.path());
    assert_eq!(store.get(b"key").unwrap().unwrap(), "installed");
}

/// sled's threads hold its lock for a moment after the last handle is dropped.
fn open_once_released(dir: &Path) -> SledKvStore {
    loop {
        match SledKvStore::open(dir) {
            Err(Error::Locked { .. }) => std::thread::yield_now(),
            opened => break opened.unwrap(),
        }
    }
}

/// Changes the log behind the store's back, through sled.
fn meddle(dir: &Path, change: impl FnOnce(&sled::Tree)) {
    let db = sled::open(dir.join("sled")).unwrap();
    change(&db.open_tree("log").unwrap());
    db.flush().unwrap();
    drop(db);
    // sled's threads may hold the lock for a moment longer; opening answers `Locked` then.
    while matches!(SledStorageEngine::open(dir), Err(Error::Locked { .. })) {
        std::thread::yield_now();
    }
}

fn key(index: u64) -> Vec<u8> {
    [&[1; 1][..], &0u64.to_be_bytes(), &index.to_be_bytes()].concat()
}

async fn log_of_nine(dir: &Path) {
    let log = open(dir);
    log.persist_entries(entries(1..=9)).await.unwrap();
}

#[tokio::test]
async fn a_missing_entry_is_damage_and_never_a_hole() {
    let dir = tempfile::tempdir().unwrap();
    log_of_nine(dir.path()).await;
    meddle(dir.path(), |log| assert!(log.remove(key(5)).unwrap().is_some()));
    let log = open(dir.path());
    assert!(matches!(log.entry(5).await, Err(Error::Corrupt { indexes: Some(range), .. }) if range == (5..=5)));
    assert!(matches!(log.get_entries(4..=6).await, Err(Error::Corrupt { .. })));
    assert!(matches!(log.summary().await, Err(Error::Corrupt { .. })));
    assert_eq!(log.get_entries(6..=9).await.unwrap(), entries(6..=9));
}

#[tokio::test]
async fn a_log_without_its_first_entry_does_not_open() {
    let dir = tempfile::tempdir().unwrap();
    log_of_nine(dir.path()).await;
    meddle(dir.path(), |log| assert!(log.remove(key(1)).unwrap().is_some()));
    assert!(matches!(SledStorageEngine::open(dir.path()), Err(Error::Corrupt { .. })));
}

#[tokio::test]
async fn changed_bytes_of_an_entry_are_damage() {
    let dir = tempfile::tempdir().unwrap();
    log_of_nine(dir.path()).await;
    meddle(dir.path(), |log| {
        let mut bytes = log.get(key(4)).unwrap().unwrap().to_vec();
        bytes[30] ^= 1;
        log.insert(key(4), bytes).unwrap();
        let third = log.get(key(3)).unwrap().unwrap();
        log.insert(key(7), third).unwrap();
    });
    let log = open(dir.path());
    assert!(matches!(log.entry(4).await, Err(Error::Corrupt { .. })));
    assert!(matches!(log.entry(7).await, Err(Error::Corrupt { .. })), "a sound entry in another's place");
    assert_eq!(log.entry(5).await.unwrap(), entries(5..=5).pop());
}

#[tokio::test]
async fn an_unreadable_hard_state_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let meta = SledStorageEngine::open(dir.path()).unwrap().meta_store();
    meta.save_hard_state(&HardState::new(3, Some(1), None)).unwrap();
    drop(meta);
    let db = sled::open(dir.path().join("sled")).unwrap();
    db.open_tree("meta").unwrap().insert("hard_state", b"damaged").unwrap();
    drop(db);
    let error = loop {
        match SledStorageEngine::open(dir.path()) {
            Err(Error::Locked { .. }) => std::thread::yield_now(),
            Err(error) => break error,
            Ok(_) => panic!("it opened"),
        }
    };
    assert!(matches!(error, Error::Corrupt { .. }), "{error:?}");
}

#[test]
fn a_directory_of_another_kind_or_without_its_files_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(SledKvStore::open(dir.path()).unwrap());
    assert!(matches!(SledStorageEngine::open(dir.path()), Err(Error::Unsupported { .. })));
    std::fs::remove_file(dir.path().join("sled/db")).unwrap();
    assert!(matches!(SledKvStore::open(dir.path()), Err(Error::Corrupt { .. })));
}

#[test]
fn a_garbled_format_file_is_damage_and_a_newer_one_is_unsupported() {
    let dir = tempfile::tempdir().unwrap();
    drop(SledKvStore::open(dir.path()).unwrap());
    let open_with = |format: &[u8]| {
        std::fs::write(dir.path().join("FORMAT"), format).unwrap();
        SledKvStore::open(dir.path()).map(drop)
    };
    for garbled in [&b"d-engine-sled d\xe1ta 1\n"[..], b"d-engine-sled da", b""] {
        assert!(matches!(open_with(garbled), Err(Error::Corrupt { .. })), "{garbled:?}");
    }
    assert!(matches!(open_with(b"d-engine-sled data 4\n"), Err(Error::Unsupported { .. })));
    open_with(b"d-engine-sled data 1\n").unwrap();
}

#[tokio::test]
async fn an_open_right_after_the_last_handle_is_gone_finds_everything() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0..20 {
        let log = open(dir.path());
        assert_eq!(log.last_index(), round * 50);
        log.persist_entries(entries(round * 50 + 1..=round * 50 + 50)).await.unwrap();
    }
}

#[tokio::test]
async fn purged_entries_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    log.persist_entries(entries(1..=5000)).await.unwrap();
    log.purge(LogId::new(1, 4990)).await.unwrap();
    log.reset().await.unwrap();
    log.persist_entries(entries(1..=3)).await.unwrap();
    drop(log);
    meddle(dir.path(), |log| assert_eq!(log.len(), 4, "three entries and the state"));
    assert_eq!(open(dir.path()).get_entries(1..=9).await.unwrap(), entries(1..=3));
}

#[test]
fn sled_does_not_promise_to_survive_a_loss_of_power() {
    let dir = tempfile::tempdir().unwrap();
    assert!(!SledStorageEngine::open(dir.path()).unwrap().survives_power_loss());
}

#[test]
fn a_new_log_is_in_files_and_is_marked_for_earlier_versions() {
    let (dir, state) = (tempfile::tempdir().unwrap(), HardState::new(7, Some(2), None));
    let engine = Sled::open_log(dir.path(), &Default::default()).unwrap();
    engine.meta_store().save_hard_state(&state).unwrap();
    assert!(engine.survives_power_loss());
    drop(engine);
    for _ in ["as created", "written again"] {
        assert_eq!(std::fs::read_to_string(dir.path().join("FORMAT")).unwrap(), "d-engine-sled log 2\n");
        std::fs::write(dir.path().join("FORMAT"), "damaged").unwrap();
        let direct = SledStorageEngine::open(dir.path()).unwrap();
        assert_eq!(direct.meta_store().load_hard_state().unwrap(), Some(state));
        assert!(!direct.survives_power_loss() && !dir.path().join("sled").exists());
    }
}

#[test]
fn a_log_in_sled_stays_there_even_if_its_files_are_lost() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    assert!(!Sled::open_log(dir.path(), &Default::default()).unwrap().survives_power_loss());
    std::fs::remove_dir_all(dir.path().join("sled")).unwrap();
    assert!(matches!(Sled::open_log(dir.path(), &Default::default()), Err(Error::Corrupt { .. })));
    assert!(!dir.path().join("wal").exists());
}

#[test]
fn an_idle_store_stops_writing_after_half_of_its_data_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let store = SledKvStore::open(dir.path()).unwrap();
    store.replace_all(&mut (0..56u8).map(|key| Ok((vec![key].into(), vec![key; 512 << 10].into())))).unwrap();
    for key in 0..30u8 {
        let mut batch = WriteBatch::new();
        batch.delete(vec![key]);
        store.write(batch).unwrap();
    }
    store.flush().unwrap();

    let modified = || {
        let files = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path().join("db"));
        files.filter_map(|file| file.metadata().ok()?.modified().ok()).max().unwrap()
    };
    let is_quiet = || {
        let before = modified();
        std::thread::sleep(std::time::Duration::from_millis(1_500));
        modified() == before
    };
    // The first wait may still see the work that the flush has started.
    assert!(is_quiet() || is_quiet());
}

#[test]
fn the_last_write_of_an_idle_store_reaches_its_file() {
    const VALUE: &[u8] = b"a value that nobody flushes";
    let dir = tempfile::tempdir().unwrap();
    let store = SledKvStore::open(dir.path()).unwrap();
    let mut batch = WriteBatch::new();
    batch.put("key", VALUE);
    store.write(batch).unwrap();
    let is_written = |_| {
        std::thread::sleep(std::time::Duration::from_millis(100));
        std::fs::read(dir.path().join("sled/db")).unwrap().windows(VALUE.len()).any(|bytes| bytes == VALUE)
    };
    assert!((0..600).any(is_written));
}

#[test]
fn keys_with_a_long_shared_prefix_leave_no_files_of_old_index_pages() {
    for prefix_bytes in [124, 1020, 5000] {
        let dir = tempfile::tempdir().unwrap();
        let store = SledKvStore::open(dir.path()).unwrap();
        for number in 0..3000u32 {
            let mut batch = WriteBatch::new();
            batch.put([&vec![b'p'; prefix_bytes][..], &number.to_be_bytes()].concat(), "v");
            store.write(batch).unwrap();
        }
        store.flush().unwrap();
        assert_eq!(dir.path().join("sled/blobs").read_dir().unwrap().count(), 0, "a prefix of {prefix_bytes} bytes");
    }
}
