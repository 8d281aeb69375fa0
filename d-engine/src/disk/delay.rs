//! An artificial delay before each batch of writes, with which `testing::Cluster` makes a disk slow or stalled.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How soon a delay in progress notices that it has been changed, or that the node is stopping.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A delay in microseconds, zero by default. Clones share the value.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskDelay(Arc<AtomicU64>);

impl DiskDelay {
    #[cfg(feature = "testing")]
    pub(crate) fn set(&self, delay: Duration) {
        self.0.store(u64::try_from(delay.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Blocks until the delay has passed or `is_stopping` returns true.
    pub(super) fn wait(&self, is_stopping: impl Fn() -> bool) {
        let delay = || Duration::from_micros(self.0.load(Ordering::Relaxed));
        if delay().is_zero() {
            return;
        }
        let began = Instant::now();
        while began.elapsed() < delay() && !is_stopping() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
