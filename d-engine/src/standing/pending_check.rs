//! Decides how long a node waits for the consistency check that it has requested before it copies a member's state.

use std::time::Duration;

use super::survey::Survey;

/// The longest wait, for a large state. Without the verdict, the copy is still only one vote with its source.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A requested check. Its times are measured from any fixed moment.
pub(crate) struct PendingCheck {
    /// The check starts after this index.
    after: u64,
    /// How long to wait while no member is hashing.
    patience: Duration,
    requested_at: Duration,
    progress_at: Duration,
}

impl PendingCheck {
    pub(crate) fn new(after: u64, patience: Duration, now: Duration) -> Self {
        Self { after, patience, requested_at: now, progress_at: now }
    }

    /// When the wait ends, unless a member is seen hashing before.
    pub(crate) fn deadline(&self) -> Duration {
        self.progress_at.saturating_add(self.patience).min(self.requested_at + WAIT_MAX)
    }

    /// Takes note of a survey, and returns whether to keep waiting for the verdict.
    pub(crate) fn must_wait(&mut self, seen: &Survey, now: Duration) -> bool {
        let reports = || seen.responses.iter().map(|other| &other.report);
        if reports().any(|report| report.digest.as_ref().is_some_and(|digest| digest.is_running)) {
            self.progress_at = now;
        }
        let has_verdict = reports().any(|report| report.check.as_ref().is_some_and(|check| check.index > self.after));
        !has_verdict && now < self.deadline()
    }
}
