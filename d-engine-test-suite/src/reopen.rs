//! Reopens a store that was just closed, even though a process being spawned may briefly hold its lock.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use d_engine_core::Error;
use d_engine_core::sync::lock;

/// Processes that are being started, and when the last one was.
struct Starts {
    under_way: u32,
    last: Option<Instant>,
}

static STARTS: Mutex<Starts> = Mutex::new(Starts { under_way: 0, last: None });

/// Time after its start in which a process may still hold what this one had open then: the system wakes the parent before
/// it closes the files of the child, which may have to wait for a processor in between.
const SETTLING: Duration = Duration::from_secs(1);

impl Starts {
    fn lock() -> MutexGuard<'static, Self> {
        lock(&STARTS)
    }

    fn may_hold_locks() -> bool {
        let starts = Self::lock();
        starts.under_way > 0 || starts.last.is_some_and(|at| at.elapsed() < SETTLING)
    }
}

/// Runs `start`, which makes a process.
///
/// For a moment the new process holds what this one has open, the locks of other tests' stores too: a store that is
/// closed meanwhile can still be locked. [`open_again`] knows whether that can be so.
pub(crate) fn counted<T>(start: impl FnOnce() -> T) -> T {
    Starts::lock().under_way += 1;
    let result = start();
    let mut starts = Starts::lock();
    starts.under_way -= 1;
    starts.last = Some(Instant::now());
    result
}

/// Opens a store that was just closed, by whatever `close` drops. `Locked` counts only if no process was being started.
pub(crate) async fn open_again<T, F>(close: impl FnOnce(), open: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    close();
    for _ in 0..ATTEMPTS {
        let may_be_held = Starts::may_hold_locks();
        let result = open().await;
        if !matches!(result, Err(Error::Locked { .. })) || !(may_be_held || Starts::may_hold_locks()) {
            return result;
        }
        std::thread::sleep(PAUSE);
    }
    open().await
}

const ATTEMPTS: u32 = 2000;
const PAUSE: Duration = Duration::from_millis(2);

/// Opens a store of which another process may still hold the lock for a moment.
pub(crate) async fn open_patiently<T, F>(open: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    for _ in 0..ATTEMPTS {
        match open().await {
            Err(Error::Locked { .. }) => std::thread::sleep(PAUSE),
            result => return result,
        }
    }
    open().await
}
