//! Time limits and retries for the requests to a store.
//!
//! A limit applies to each step, such as a page of a listing or a chunk of a download, and never to a whole transfer.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use object_store::{Error, Result};
use tokio::time::{Instant, sleep, timeout};

use crate::location::http_status;

/// The longest time without progress.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The HTTP client does not report the progress of an upload, which therefore gets the time that it needs at this rate. On Linux, the
/// kernel closes a connection on which no data is acknowledged for 30 s.
const UPLOAD_BYTES_PER_S_MIN: usize = 8 << 10;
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
}

impl Requests {
    /// Runs one step of a request.
    pub(crate) async fn step<T>(&self, step: impl Future<Output = Result<T>>) -> Result<T> {
        self.long_step(Duration::ZERO, step).await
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

pub(crate) fn transfer_time(len: usize) -> Duration {
    Duration::from_secs((len / UPLOAD_BYTES_PER_S_MIN) as u64)
}

fn stalled(limit: Duration) -> Error {
    Error::Generic { store: "backup", source: format!("no progress for {} s", limit.as_secs()).into() }
}
