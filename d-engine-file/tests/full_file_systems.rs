//! Full disks on three kinds of file system: overwriting in place, copying shared blocks on write, and always copying on write.

#![allow(clippy::unwrap_used, clippy::print_stderr, reason = "tests")]

#[path = "it/common/mod.rs"]
mod common;

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use common::{content, long_entry, now};
use d_engine_core::{Error, HardState, KvStore, LogId, LogStore, MetaStore, StorageEngine, WriteBatch};
use d_engine_file::{FileKvStore, FileStorageEngine};
use d_engine_test_suite::{FileSystem, LoopDisk};

/// Takes what space there is.
struct Filler(PathBuf);

impl Filler {
    fn take_the_rest(dir: &Path) -> Self {
        let path = dir.join("filler");
        let mut file = File::create(&path).unwrap();
        for size in [1 << 20, 4096, 1] {
            let zeros = vec![0; size];
            loop {
                match file.write_all(&zeros) {
                    Ok(()) => {}
                    Err(error) => break assert_eq!(error.kind(), ErrorKind::StorageFull),
                }
            }
            // What is delayed takes its space now.
            let _ = file.sync_all();
        }
        Self(path)
    }

    fn give_back(self) {
        std::fs::remove_file(self.0).unwrap();
        // Where the space of a file comes back with the next commit only.
        Command::new("sync").status().unwrap();
    }
}

/// Whether the store has taken it; a refusal must be for want of space.
#[track_caller]
fn is_taken(result: Result<(), Error>, what: &str) -> bool {
    match result {
        Ok(()) => true,
        Err(Error::NoSpace { .. }) => false,
        Err(error) => panic!("{what}: {error}"),
    }
}

#[track_caller]
fn take(what: &str, mut write: impl FnMut() -> Result<(), Error>) {
    let begun = Instant::now();
    while !is_taken(write(), what) {
        assert!(begun.elapsed() < Duration::from_secs(30), "{what}: there is space, and nothing is taken");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn check(kind: FileSystem) {
    let disk = match LoopDisk::make(kind) {
        Ok(disk) => disk,
        Err(why) => {
            // To the stream itself: the test harness hides what passing tests print with macros.
            let _ = writeln!(std::io::stderr().lock(), "full disk on {kind:?}: not checked, {why}");
            return;
        }
    };
    let batch = |n: u64| {
        let mut batch = WriteBatch::new();
        batch.put(format!("key {n}"), vec![n as u8; 10_000]);
        batch
    };
    let first = disk.dir().join("first");
    {
        let engine = FileStorageEngine::open(first.join("log")).unwrap();
        now(engine.log_store().persist_entries((1..=50).map(|index| long_entry(index, 1, 5000)).collect())).unwrap();
        now(engine.log_store().flush()).unwrap();
        engine.meta_store().save_hard_state(&HardState::new(1, Some(1), None)).unwrap();
        let data = FileKvStore::open(first.join("kv")).unwrap();
        (0..50).for_each(|n| data.write(batch(n)).unwrap());
        data.flush().unwrap();
    }
    // Of a copy everything is shared, where files can share.
    let place = disk.dir().join("copy");
    let copied = Command::new("cp").args(["-r", "--reflink=auto"]).args([&first, &place]).status().unwrap();
    assert!(copied.success());

    let engine = FileStorageEngine::open(place.join("log")).unwrap();
    let (log, meta) = (engine.log_store(), engine.meta_store());
    let data = FileKvStore::open(place.join("kv")).unwrap();
    let filler = Filler::take_the_rest(disk.dir());
    let (mut index, mut term) = (log.last_index(), 1);
    for round in 0..6 {
        for len in [300_000, 5000, 10] {
            while is_taken(now(log.persist_entries(vec![long_entry(index + 1, 1, len)])), "appending") {
                index += 1;
                assert!(index < 10_000, "the disk is not full");
                if index % 3 == round % 3 {
                    is_taken(now(log.flush()), "flushing");
                }
            }
        }
        term += u64::from(is_taken(meta.save_hard_state(&HardState::new(term + 1, None, None)), "voting"));
        assert_eq!(meta.load_hard_state().unwrap().unwrap().term, term, "what is refused has changed nothing");
        data.write(batch(100 + round)).unwrap();
        is_taken(data.flush(), "a checkpoint");
        if round > 2 {
            is_taken(now(log.purge(LogId::new(1, 10 + round))), "purging");
        }
        assert_eq!(log.last_index(), index);
    }
    filler.give_back();
    take("flushing with space", || now(log.flush()));
    for _ in 0..100 {
        index += 1;
        take("appending with space", || now(log.persist_entries(vec![long_entry(index, 1, 20_000)])));
    }
    take("flushing with space", || now(log.flush()));
    take("voting with space", || meta.save_hard_state(&HardState::new(99, None, None)));
    take("a checkpoint with space", || data.flush());
    let shown = content(&log);
    assert!(shown.1.iter().all(|entry| *entry == long_entry(entry.index, 1, entry.data.len())));
    drop((engine, log, meta, data));

    let engine = FileStorageEngine::open(place.join("log")).unwrap();
    engine.log_store().verify().unwrap();
    assert_eq!(content(&engine.log_store()), shown);
    assert_eq!(engine.meta_store().load_hard_state().unwrap(), Some(HardState::new(99, None, None)));
    assert!(FileKvStore::open(place.join("kv")).unwrap().get(b"key 105").unwrap().is_some());
}

#[test]
fn a_full_ext4_is_waited_out() {
    check(FileSystem::Ext4);
}

#[test]
fn a_full_xfs_with_shared_files_is_waited_out() {
    check(FileSystem::Xfs);
}

#[test]
fn a_full_btrfs_is_waited_out() {
    check(FileSystem::Btrfs);
}
