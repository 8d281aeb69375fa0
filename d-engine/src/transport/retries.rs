//! Paces the retries of snapshot transfers to one replica, and the warnings about them.
//!
//! The consensus core retries at the next heartbeat. For a receiver that keeps failing, that would flood this node's log.

use std::time::Duration;

use d_engine_api::SnapshotOffer;
use tokio::time::Instant;

/// Bounds the extra time that a receiver waits once it has recovered.
const PAUSE_MAX: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a refused offer stands in for a new snapshot. After that, the state may have shrunk enough to fit.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(5 * 60);

/// The failures since the last successful transfer.
#[derive(Default)]
pub(crate) struct Retries {
    failures: u32,
    /// The earliest time for the next attempt.
    pub(super) not_before: Option<Instant>,
    warned: Option<Instant>,
    /// The latest offer of an existing snapshot and its time, if it has failed.
    pub(super) refused: Option<(SnapshotOffer, Instant)>,
}

impl Retries {
    /// The offer that the replica must accept before another snapshot is built for it.
    pub(super) fn refused_offer(&self, now: Instant) -> Option<SnapshotOffer> {
        self.refused.clone().filter(|(_, at)| now < *at + REFUSAL_LIFETIME).map(|(offer, _)| offer)
    }

    /// Records a failure, and returns whether to warn about it.
    pub(crate) fn fail(&mut self, now: Instant) -> bool {
        self.failures = self.failures.saturating_add(1);
        self.not_before = Some(now + (Duration::from_millis(20) * (1 << self.failures.min(8))).min(PAUSE_MAX));
        let is_due = self.warned.is_none_or(|warned| now >= warned + WARNING_INTERVAL);
        if is_due {
            self.warned = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_minutes_of_failures_cause_an_attempt_every_two_seconds_and_a_warning_every_minute() {
        let (mut retries, start) = (Retries::default(), Instant::now());
        assert_eq!(retries.not_before, None);
        let (mut now, mut pauses, mut warnings) = (start, Vec::new(), 0);
        while now < start + Duration::from_secs(600) {
            warnings += u32::from(retries.fail(now));
            let next = retries.not_before.unwrap();
            pauses.push((next - now).as_millis());
            now = next;
        }
        assert_eq!(pauses[..7], [40, 80, 160, 320, 640, 1280, 2000]);
        assert_eq!((pauses.len(), warnings), (305, 10));
    }
}
