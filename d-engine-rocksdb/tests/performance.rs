//! Checks the published performance targets of a log, with 10,000 entries of 256 bytes. Requires an idle machine.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests that print what they measure")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine_core::{Entry, EntryKind, LogId, LogStore, StorageEngine};
use d_engine_rocksdb::{RocksLogStore, RocksStorageEngine};

const MANY: u64 = 10_000;

fn entries(first: u64, last: u64) -> Vec<Entry> {
    (first..=last).map(|index| Entry::new(index, 1, EntryKind::Command, [index as u8; 256])).collect()
}

fn open() -> (tempfile::TempDir, Arc<RocksLogStore>) {
    let dir = tempfile::tempdir().unwrap();
    let log = RocksStorageEngine::open(dir.path()).unwrap().log_store();
    (dir, log)
}

/// The times of one operation in all rounds.
#[derive(Debug, Default)]
struct Times(Vec<Duration>);

impl Times {
    fn note(&mut self, started: Instant) {
        self.0.push(started.elapsed());
    }

    #[track_caller]
    fn median_at_most(mut self, what: &str, limit: Duration) {
        self.0.sort_unstable();
        let median = self.0[self.0.len() / 2];
        println!("{what}: median {median:?}, fastest {:?}", self.0[0]);
        assert!(median <= limit, "{what} took {median:?} (median); the limit is {limit:?}");
    }
}

#[tokio::test]
#[ignore = "timed; run by cargo verify timed"]
async fn performance_meets_the_published_targets() {
    let [mut persist, mut entry, mut get, mut last, mut purge, mut truncate, mut reset] = <[Times; 7]>::default();
    // The rounds span several seconds, so that a brief stall of the machine does not move the median.
    for _ in 0..60 {
        let (_dir, log) = open();
        let batches: Vec<_> = (0..MANY / 1000).map(|batch| entries(batch * 1000 + 1, batch * 1000 + 1000)).collect();
        let started = Instant::now();
        for batch in batches {
            log.persist_entries(batch).await.unwrap();
        }
        log.flush().await.unwrap();
        persist.note(started);

        let started = Instant::now();
        assert!(log.entry(MANY / 2).await.unwrap().is_some());
        entry.note(started);
        let started = Instant::now();
        assert_eq!(log.get_entries(1..=MANY).await.unwrap().len() as u64, MANY);
        get.note(started);
        let started = Instant::now();
        assert_eq!(log.last_index(), MANY);
        last.note(started);

        log.persist_entries(entries(MANY + 1, 2 * MANY)).await.unwrap();
        let started = Instant::now();
        log.purge(LogId::new(1, MANY)).await.unwrap();
        purge.note(started);
        let started = Instant::now();
        log.truncate(MANY + MANY / 2).await.unwrap();
        truncate.note(started);
        let started = Instant::now();
        log.reset().await.unwrap();
        reset.note(started);
    }
    let millis = Duration::from_millis;
    persist.median_at_most("persisting 10,000 entries, with a flush,", millis(100));
    entry.median_at_most("entry", millis(1));
    // The 1 ms target is for a log in memory, whereas this one copies, decodes and verifies each entry.
    // The limit catches regressions: it is about twice the figure for a read from disk in docs/performance.md.
    get.median_at_most("get_entries of 10,000", millis(20));
    last.median_at_most("last_index", Duration::from_micros(100));
    purge.median_at_most("purging 10,000", millis(100));
    truncate.median_at_most("truncating 5,000", millis(100));
    reset.median_at_most("reset", millis(1000));
}
