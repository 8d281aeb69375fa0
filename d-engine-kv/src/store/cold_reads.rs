//! Overlaps the reads of a chunk while they come from a local disk.
//!
//! Threads only add CPU time if the data is cached, and a store on a server needs one request for all keys. A slow read does not tell
//! those cases from a disk, so the evidence is the kernel's count of the blocks that a thread has read from a device. Only Linux has one.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_core::{Error, KvStore, Result};

use crate::threads::spawn;

/// The reads that the disk gets at once. This is not the number of cores, because the threads mostly wait.
const THREADS: usize = 32;
/// A thread's whole stack counts towards `ulimit -d` and `ulimit -v`, so there is only one for this much of such a limit.
const LIMIT_BYTES_PER_THREAD: usize = 256 << 20;
/// A call that takes less than this, plus the time for each key, has not waited long enough to ask the kernel why.
const QUICK_CALL: Duration = Duration::from_micros(50);
const QUICK_KEY: Duration = Duration::from_micros(15);
/// The threads stop being used after this many shares in a row were cached.
const CACHED_SHARES_MAX: usize = 32;

type Values = Result<Vec<Option<Bytes>>>;
type Job = Box<dyn FnOnce() + Send>;

pub(crate) struct ColdReads {
    /// Only the writer locks it.
    pool: Mutex<Pool>,
    has_used_device: fn() -> bool,
}

#[derive(Default)]
struct Pool {
    /// They start when they are first needed.
    readers: Vec<(Sender<Job>, JoinHandle<()>)>,
    /// How many more shares may be cached before the caller reads by itself again.
    credit: usize,
    threads_max: Option<usize>,
}

impl ColdReads {
    pub(crate) fn new() -> Self {
        Self { pool: Mutex::default(), has_used_device }
    }

    /// Like [`KvStore::get_many`], for keys that nothing writes meanwhile.
    pub(crate) fn get_many<S: KvStore + 'static>(&self, store: &Arc<S>, keys: &[Bytes]) -> Values {
        if keys.len() < 2 || store.never_waits() {
            return store.get_many(keys);
        }
        let has_used_device = self.has_used_device;
        let mut pool = lock(&self.pool);
        let threads = if pool.credit > 0 { pool.grow(keys.len()) } else { 0 };
        if threads == 0 {
            let (values, was_cold) = read(&**store, keys, has_used_device);
            pool.note(was_cold);
            return values;
        }
        let (sender, receiver) = channel();
        for (place, (share, (jobs, _))) in keys.chunks(keys.len().div_ceil(threads)).zip(&pool.readers).enumerate() {
            let store = Arc::clone(store);
            let share = share.to_vec();
            let sender = sender.clone();
            let job = move || {
                // This releases the store before the caller continues, and perhaps closes it.
                let found = catch_unwind(AssertUnwindSafe(move || read(&*store, &share, has_used_device)));
                let _ = sender.send((place, found));
            };
            jobs.send(Box::new(job)).map_err(|_| Error::backend("a reader thread has exited"))?;
        }
        drop(sender);
        let mut shares = Vec::from_iter(receiver);
        shares.sort_unstable_by_key(|(place, _)| *place);
        let mut values = Vec::with_capacity(keys.len());
        for (_, found) in shares {
            let (share, was_cold) = found.unwrap_or_else(|panic| resume_unwind(panic));
            pool.note(was_cold);
            values.extend(share?);
        }
        Ok(values)
    }
}

impl Pool {
    /// Returns the number of threads to use, which is less than `wanted` if the system starts no more.
    fn grow(&mut self, wanted: usize) -> usize {
        let limit = || threads_within(&std::fs::read_to_string("/proc/self/limits").unwrap_or_default());
        let wanted = wanted.min(*self.threads_max.get_or_insert_with(limit));
        while self.readers.len() < wanted {
            let (jobs, queue) = channel::<Job>();
            let Ok(thread) = spawn("d-engine-cold", move || queue.into_iter().for_each(|job| job())) else { break };
            self.readers.push((jobs, thread));
        }
        self.readers.len().min(wanted)
    }

    fn note(&mut self, was_cold: bool) {
        self.credit = if was_cold { CACHED_SHARES_MAX } else { self.credit.saturating_sub(1) };
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        for (jobs, thread) in self.readers.drain(..) {
            drop(jobs);
            // It is idle, because every call waits for its jobs.
            let _ = thread.join();
        }
    }
}

/// The number of threads that the limits of the process allow. A single one would overlap nothing.
fn threads_within(limits: &str) -> usize {
    let rows =
        limits.lines().filter_map(|line| line.strip_prefix("Max data size").or(line.strip_prefix("Max address space")));
    let bytes = rows.filter_map(|row| row.split_whitespace().next()?.parse::<usize>().ok());
    match bytes.map(|bytes| bytes / LIMIT_BYTES_PER_THREAD).fold(THREADS, usize::min) {
        1 => 0,
        threads => threads,
    }
}

/// Returns the values, and whether they had to wait for a device.
fn read(store: &dyn KvStore, keys: &[Bytes], has_used_device: fn() -> bool) -> (Values, bool) {
    let started = Instant::now();
    let values = store.get_many(keys);
    (values, started.elapsed() > QUICK_CALL + QUICK_KEY * keys.len() as u32 && has_used_device())
}

/// Whether this thread has read from a device since it last asked.
fn has_used_device() -> bool {
    thread_local!(static SEEN: Cell<u64> = const { Cell::new(0) });
    blocks_read().is_some_and(|blocks| SEEN.replace(blocks) < blocks)
}

/// `/proc/thread-self/io` has the same count, but a process cannot read it once it has changed its user.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "neither the standard library nor rustix has getrusage")]
fn blocks_read() -> Option<u64> {
    // SAFETY: `rusage` consists of integers, and the call writes only to it.
    let (result, usage) = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        (libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage), usage)
    };
    u64::try_from(usage.ru_inblock).ok().filter(|_| result == 0)
}

#[cfg(not(target_os = "linux"))]
fn blocks_read() -> Option<u64> {
    None
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use d_engine_core::{Direction, KeyRange, WriteBatch};

    use super::*;
    use crate::store::scan::Pairs;

    /// A slow store in which each key is its own value. It counts the calls of `get_many`.
    #[derive(Default)]
    struct Echo(AtomicUsize);

    impl KvStore for Echo {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
            assert_ne!(key, b"panic");
            if key == b"error" { Err(Error::corrupt("a page")) } else { Ok(Some(Bytes::copy_from_slice(key))) }
        }

        fn get_many(&self, keys: &[Bytes]) -> Values {
            self.0.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(2 * QUICK_CALL * keys.len() as u32);
            keys.iter().map(|key| self.get(key)).collect()
        }

        fn scan(&self, _: KeyRange<'_>, _: usize, _: Direction) -> Result<Vec<(Bytes, Bytes)>> {
            unreachable!()
        }

        fn write(&self, _: WriteBatch) -> Result<()> {
            unreachable!()
        }

        fn flush(&self) -> Result<()> {
            unreachable!()
        }

        fn replace_all(&self, _: &mut Pairs<'_>) -> Result<()> {
            unreachable!()
        }
    }

    /// Reads `count` keys, checks their values, and returns the number of calls that this took.
    fn calls(reads: &ColdReads, count: usize) -> usize {
        let store = Arc::new(Echo::default());
        let keys: Vec<Bytes> = (0..count).map(|number| number.to_string().into()).collect();
        assert!(reads.get_many(&store, &keys).unwrap().into_iter().eq(keys.into_iter().map(Some)));
        Arc::into_inner(store).unwrap().0.into_inner()
    }

    #[test]
    fn stacks_take_little_of_a_memory_limit() {
        let threads = |limit| threads_within(&format!("Max data size   {limit}   unlimited   bytes\n"));
        assert_eq!(["unlimited", "1073741824", "268435456"].map(threads), [THREADS, 4, 0]);
    }

    #[test]
    fn slow_reads_are_split_only_while_they_use_a_device() {
        let mut reads = ColdReads { has_used_device: || false, ..ColdReads::new() };
        assert_eq!([64, 64].map(|count| calls(&reads, count)), [1, 1]);
        reads.has_used_device = || true;
        assert_eq!([64, 1, 2, 33, 1_001].map(|count| calls(&reads, count)), [1, 1, 2, 17, 32]);
        reads.has_used_device = || false;
        assert_eq!([64, 64].map(|count| calls(&reads, count)), [32, 1]);
    }

    #[test]
    fn the_error_or_panic_of_one_share_reaches_the_caller() {
        let reads = ColdReads { has_used_device: || true, ..ColdReads::new() };
        calls(&reads, 2);
        let read = |key: &'static str| reads.get_many(&Arc::new(Echo::default()), &["a".into(), key.into()]);
        assert!(matches!(read("error"), Err(Error::Corrupt { .. })));
        assert!(catch_unwind(AssertUnwindSafe(|| read("panic"))).is_err());
        assert_eq!(calls(&reads, 2), 2);
    }

    #[cfg(target_os = "linux")]
    #[test]
    #[allow(unsafe_code, reason = "libc's setuid would change the user of every test")]
    fn a_thread_that_has_changed_its_user_still_sees_its_reads() {
        let has_count = || {
            // SAFETY: the call takes no pointers. It fails unless the test runs as root.
            unsafe { libc::syscall(libc::SYS_setuid, 65_534) };
            blocks_read().is_some()
        };
        assert!(std::thread::spawn(has_count).join().unwrap());
    }
}
