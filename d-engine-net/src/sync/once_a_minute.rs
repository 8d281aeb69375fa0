//! Limits one kind of log message to once a minute, however often a client causes it.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use super::lock;

const INTERVAL: Duration = Duration::from_secs(60);

/// When such a line was last written.
#[derive(Debug, Default)]
pub(crate) struct OnceAMinute(Mutex<Option<Instant>>);

impl OnceAMinute {
    /// Whether it may be written again; the caller does so.
    pub(crate) fn is_due(&self) -> bool {
        let mut written = lock(&self.0);
        let is_due = written.is_none_or(|written| written.elapsed() > INTERVAL);
        if is_due {
            *written = Some(Instant::now());
        }
        is_due
    }
}
