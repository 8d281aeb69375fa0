//! Selects the peer whose state a repair copies.

use std::cmp::Reverse;

use tokio::time::Instant;

use super::Repair;
use crate::StartupError;
use crate::standing::pending_check::PendingCheck;
use crate::standing::survey::Other;

impl Repair<'_> {
    /// Has the peers compare their states, so that a diverged one stops before it is copied.
    pub(super) async fn check_sources(&mut self, cluster: u128) -> Result<(), StartupError> {
        let Some(after) = self.survey().await?.request_check(self.config, cluster).await else { return Ok(()) };
        let started = Instant::now();
        let mut check = PendingCheck::new(after, self.deadline() - started, started.elapsed());
        while self.pause(started + check.deadline(), "the check has not finished").await.is_ok() {
            if !check.must_wait(&self.survey().await?, started.elapsed()) {
                break;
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
        // A stalled peer may never finish its snapshot.
        (differs, is_unchecked, status.failure.is_some(), is_copy, Reverse(status.applied))
    });
}
