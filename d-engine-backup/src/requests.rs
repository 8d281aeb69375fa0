//! Time limits and retries for the requests to a store.
//!
//! A limit applies to each step, such as a page of a listing or a chunk of a download, and never to a whole transfer.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use object_store::{Error, Result};
use tokio::time::{Instant, sleep, timeout};

use crate::location::http_status;

/// The longest time without progress.
const STALL_MAX: Duration = Duration::from_secs(30);
/// Only the kernel sees the progress of an upload; on Linux, it closes a connection on which no data is acknowledged for 30 s. To
/// detect a store that accepts the data and never responds, an upload gets the time that it needs at this rate, or at a lower one if
/// the link has proved to be slower.
const BYTES_PER_S: u64 = 8 << 10;
/// After an outage, the limits must still be short enough to detect the next one.
const BYTES_PER_S_MIN: u64 = 256;
/// The time of a smaller upload says more about latency than about throughput.
const MEASURABLE_LEN: u64 = 64 << 10;
/// How long a patient request is retried.
pub(crate) const PATIENCE: Duration = Duration::from_secs(300);
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);

#[derive(Clone, Default)]
pub(crate) struct Requests {
    /// Whether errors that may pass are retried. The uploader retries on its own.
    pub(crate) is_patient: bool,
    /// Set for a node's directory. A call to a hung file system keeps its thread, so abandoning and repeating it would exhaust the pool
    /// that the node needs too. Instead, each overdue call holds a clone of the inner `Arc`, and no new call starts meanwhile.
    #[allow(clippy::redundant_allocation, reason = "clones of this struct must not change the inner count")]
    pub(crate) overdue: Option<Arc<Arc<()>>>,
    has_succeeded: Arc<AtomicBool>,
    /// How far the expected rate is below `BYTES_PER_S`.
    rate_shortfall: Arc<AtomicU64>,
}

impl Requests {
    /// Runs one step of a request.
    pub(crate) async fn step<T>(&self, step: impl Future<Output = Result<T>>) -> Result<T> {
        self.long_step(Duration::ZERO, step).await
    }

    /// Runs a step that moves `len` bytes without showing its progress. If it runs out of time, the next one gets more.
    pub(crate) async fn transfer<T>(
        &self,
        len: usize,
        extra: Duration,
        step: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let (len, started) = (len as u64, Instant::now());
        let expected = BYTES_PER_S - self.rate_shortfall.load(Ordering::Relaxed);
        let extra = extra + Duration::from_secs(len / expected);
        let result = self.long_step(extra, step).await;
        if len >= MEASURABLE_LEN && (result.is_ok() || started.elapsed() >= STALL_MAX + extra) {
            // The margin covers a base and the log sharing the link.
            let rate = (len / started.elapsed().as_secs().max(1) / 4).clamp(BYTES_PER_S_MIN, BYTES_PER_S);
            self.rate_shortfall.store(BYTES_PER_S - rate, Ordering::Relaxed);
        }
        result
    }

    pub(crate) async fn long_step<T>(&self, extra: Duration, step: impl Future<Output = Result<T>>) -> Result<T> {
        if self.hangs() {
            return Err(stalled(STALL_MAX));
        }
        let mut step = pin!(step);
        match (timeout(STALL_MAX + extra, &mut step).await, self.overdue.as_deref()) {
            (Ok(result), _) => result.inspect(|_| self.has_succeeded.store(true, Ordering::Relaxed)),
            (Err(_), None) => Err(stalled(STALL_MAX + extra)),
            (Err(_), Some(overdue)) => {
                let _overdue = Arc::clone(overdue);
                tracing::error!("the backup directory does not respond; check its mount");
                step.await
            }
        }
    }

    pub(crate) fn hangs(&self) -> bool {
        self.overdue.as_deref().is_some_and(|overdue| Arc::strong_count(overdue) > 1)
    }

    /// Whether a retry can help. A store that has never responded more likely has a wrong address than an outage.
    fn may_pass(&self, error: &Error) -> bool {
        let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
        let is_denied = causes.any(|cause| {
            use std::io::ErrorKind::{NotADirectory, PermissionDenied, ReadOnlyFilesystem};
            cause
                .downcast_ref::<std::io::Error>()
                .is_some_and(|io| matches!(io.kind(), NotADirectory | PermissionDenied | ReadOnlyFilesystem))
        });
        match http_status(error) {
            _ if is_denied || !matches!(error, Error::Generic { .. }) => false,
            Some(status) => status >= 500 && status != 501 || [408, 429].contains(&status),
            None => self.has_succeeded.load(Ordering::Relaxed),
        }
    }
}

/// The failures of one request since its last progress.
#[derive(Default)]
pub(crate) struct Failures {
    since: Option<Instant>,
}

impl Failures {
    /// Waits until the next attempt, or returns the error if there should be none. `announce` is called before the first retry.
    pub(crate) async fn pause(
        &mut self,
        requests: &Requests,
        error: Error,
        announce: impl FnOnce(&Error),
    ) -> Result<()> {
        let failing = self.since.map_or(Duration::ZERO, |since| since.elapsed());
        if !requests.is_patient || failing >= PATIENCE || !requests.may_pass(&error) {
            return Err(error);
        }
        if self.since.is_none() {
            self.since = Some(Instant::now());
            announce(&error);
        }
        sleep((failing / 2).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        Ok(())
    }
}

fn stalled(limit: Duration) -> Error {
    Error::Generic { store: "backup", source: format!("no progress for {} s", limit.as_secs()).into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PART: usize = 5 << 20;

    /// Returns whether the upload finished, and after how many seconds it ended.
    async fn upload(requests: &Requests, len: usize, bytes_per_s: usize) -> (bool, u64) {
        let started = Instant::now();
        let transfer = async {
            sleep(Duration::from_secs((len / bytes_per_s) as u64)).await;
            Ok(())
        };
        (requests.transfer(len, Duration::ZERO, transfer).await.is_ok(), started.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_of_8_kbit_per_second_gets_the_time_that_it_needs() {
        let requests = Requests::default();
        assert!(!upload(&requests, PART, 1 << 10).await.0);
        assert!(!upload(&requests, PART, 1 << 10).await.0);
        for len in [PART, 0, 100, 256 << 10, PART] {
            assert!(upload(&requests, len, 1 << 10).await.0, "{len} bytes");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_hangs_again_is_detected_as_quickly_as_the_first_time() {
        let requests = Requests::default();
        assert_eq!(upload(&requests, 256 << 10, 1).await, (false, 62));
        assert!(!upload(&requests, 256 << 10, 1).await.0);
        assert!(upload(&requests, 256 << 10, 1 << 20).await.0);
        assert_eq!(upload(&requests, 256 << 10, 1).await, (false, 62));
    }
}
