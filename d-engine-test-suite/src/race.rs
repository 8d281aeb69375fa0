//! Makes readers and a writer overlap. Threads that are merely started together may still run one after the other.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The longest time that the writer goes on.
const TIME: Duration = Duration::from_millis(400);
/// Writes that are made even after [`TIME`], so that a busy machine still checks something.
const WRITES_MIN: u64 = 64;
/// The longest time that the writer waits for a reader between two writes.
const PATIENCE: Duration = Duration::from_millis(20);

/// The counts by which the writer and its readers wait for each other.
pub(crate) struct Race {
    writes: AtomicU64,
    writes_max: u64,
    reads: AtomicU64,
    started: Instant,
    done: AtomicBool,
}

impl Race {
    /// One of at most `writes_max` writes.
    pub(crate) fn new(writes_max: u64) -> Self {
        let (writes, reads) = (AtomicU64::new(0), AtomicU64::new(0));
        Self { writes, writes_max, reads, started: Instant::now(), done: AtomicBool::new(false) }
    }

    /// The number of the next write, once a reader has read since the last one; `None` after the last write.
    pub(crate) fn next_write(&self) -> Option<u64> {
        let (read, waits) = (self.reads.load(Ordering::Relaxed), Instant::now());
        while self.reads.load(Ordering::Relaxed) == read && waits.elapsed() < PATIENCE && !self.is_over() {
            std::thread::yield_now();
        }
        let write = self.writes.fetch_add(1, Ordering::Relaxed);
        let has_time = write < WRITES_MIN || self.started.elapsed() < TIME;
        (write < self.writes_max && has_time && !self.is_over()).then_some(write)
    }

    /// Counts a read; false once the race is over.
    pub(crate) fn next_read(&self) -> bool {
        self.reads.fetch_add(1, Ordering::Relaxed);
        !self.is_over()
    }

    /// The caller takes part until it drops the result, which ends the race for all, also by a panic.
    pub(crate) fn join(&self) -> Part<'_> {
        Part(self)
    }

    fn is_over(&self) -> bool {
        self.done.load(Ordering::Acquire)
    }
}

/// Ends the race when dropped.
pub(crate) struct Part<'a>(&'a Race);

impl Drop for Part<'_> {
    fn drop(&mut self) {
        self.0.done.store(true, Ordering::Release);
    }
}
