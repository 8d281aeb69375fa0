//! The clock for consensus, which is monotonic and keeps running while the machine is suspended.

use std::time::{Duration, SystemTime};

/// A monotonic clock, used for Raft timeouts and leader leases. Tests can supply their own.
///
/// The node reads the clock once for each batch of events, after taking the batch from its queue.
pub trait Clock: Send + Sync + 'static {
    /// Returns the time elapsed since a fixed origin. The value must never decrease.
    fn now(&self) -> Duration;

    /// Returns the wall-clock time, which the leader passes to an application's commands and timers.
    fn wall(&self) -> SystemTime {
        SystemTime::now()
    }
}

/// Whole milliseconds.
pub(crate) fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The default clock. On Linux it reads `CLOCK_BOOTTIME`, which keeps counting while the machine is suspended; on other systems it reads
/// `CLOCK_MONOTONIC`, or the performance counter on Windows.
#[derive(Debug, Clone, Copy, Default)]
pub struct BootClock;

impl Clock for BootClock {
    fn now(&self) -> Duration {
        super::os::monotonic_time()
    }
}
