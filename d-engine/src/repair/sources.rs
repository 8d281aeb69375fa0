//! Selects the peer whose state a repair copies.

use std::cmp::Reverse;
use std::time::Duration;

use tokio::time::Instant;

use super::Repair;
use crate::StartupError;
use crate::standing::survey::Other;

/// How long a repair waits for a check of a large state. Without the verdict, the copy is still only one vote with its source.
const CHECK_WAIT_MAX: Duration = Duration::from_secs(60);

impl Repair<'_> {
    /// Has the peers compare their states, so that a diverged one stops before it is copied.
    pub(super) async fn check_sources(&mut self, cluster: u128) -> Result<(), StartupError> {
        let Some(after) = self.survey().await?.request_check(self.config, cluster).await else { return Ok(()) };
        let (end, mut deadline) = (Instant::now() + CHECK_WAIT_MAX, self.deadline());
        while self.pause(deadline.min(end), "the check has not finished").await.is_ok() {
            let found = self.survey().await?;
            let mut reports = found.responses.iter().map(|other| &other.report);
            if reports.clone().any(|report| report.check.as_ref().is_some_and(|check| check.index > after)) {
                break;
            }
            if reports.any(|report| report.digest.as_ref().is_some_and(|digest| digest.is_running)) {
                deadline = self.deadline();
            }
        }
        Ok(())
    }
}

/// Puts the safest source first: one that the latest check has compared and not found different, and whose state is not an unconfirmed
/// copy. A diverged peer stops when it applies the verdict, so among equals the one that has applied the most comes first.
pub(super) fn sort(peers: &mut [Other]) {
    let checks = peers.iter().filter_map(|peer| peer.report.check.clone());
    let check = checks.max_by_key(|check| check.index).unwrap_or_default();
    peers.sort_by_key(|peer| {
        let status = peer.status();
        let is_copy = peer.report.digest.as_ref().is_none_or(|digest| digest.copied_from.is_some());
        let (differs, is_unchecked) = (check.differing.contains(&status.node), check.unchecked.contains(&status.node));
        (differs, is_unchecked, is_copy, Reverse(status.applied))
    });
}
