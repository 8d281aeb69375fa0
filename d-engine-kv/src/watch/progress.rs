//! Schedules the periodic progress messages.

use std::time::Duration;

use super::Watches;

/// The interval between progress messages, for watchers that request them.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The shorter interval under heavy writes, so that a watcher that reconnects resumes near the end of the history.
const BUSY_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct ProgressClock {
    sent_at: Duration,
}

impl ProgressClock {
    /// Sends the messages if they are due.
    pub(crate) fn tick(&mut self, now: Duration, watches: &Watches) {
        let since = now.saturating_sub(self.sent_at);
        if since >= PROGRESS_INTERVAL || since >= BUSY_PROGRESS_INTERVAL && watches.has_moved_on() {
            self.sent_at = now;
            watches.send_progress();
        }
    }
}
