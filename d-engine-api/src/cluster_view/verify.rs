//! Requests a consistency check, and polls the members until one of them knows its verdict.

use std::time::Duration;

use super::ClusterObserver;
use crate::{CheckReport, ClientError, Operated, Result};

/// How long a slow member may delay one poll.
const PATIENCE: Duration = Duration::from_millis(300);
/// The shortest and the longest pause between two polls.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

impl ClusterObserver {
    /// Implements `Node::verify` and `Client::verify`. `request` sends [`Operation::Check`](crate::Operation::Check).
    ///
    /// All members are polled, because the verdict may stop any of them, including the leader.
    #[doc(hidden)]
    pub async fn verify<F>(mut self, request: impl Fn() -> F) -> Result<CheckReport>
    where
        F: Future<Output = Result<Operated>>,
    {
        let (mut after, mut requested_in, mut pause) = (None, None, PAUSE_MIN);
        // After a rollback, a member can know an old verdict with a higher index than the new one.
        let mut earlier = Vec::new();
        loop {
            let view = self.look(PATIENCE).await;
            let members = || view.nodes.iter().filter(|node| node.counts);
            let reports = || members().filter_map(|node| node.report.as_ref().ok());
            let checks = reports().filter_map(|report| report.check.as_ref());
            if after.is_none() {
                earlier.extend(checks.clone().cloned());
            }
            let new =
                checks.filter(|check| !earlier.contains(*check) && after.is_some_and(|after| check.index > after));
            if let Some(check) = new.min_by_key(|check| check.index) {
                return Ok(check.clone());
            }
            let leaders = reports().filter(|report| report.status.is_leader() && report.status.failure.is_none());
            let term = leaders.map(|report| report.status.term).max();
            // A new leader does not continue a check. Without a leader, the request fails and gives the reason.
            if term.is_none() || term != requested_in {
                match request().await {
                    Ok(done) => (after, requested_in) = (Some(done.index.min(after.unwrap_or(u64::MAX))), term),
                    // The leader changed during the request, which is safe to repeat.
                    Err(ClientError::Unknown) if term.is_some() => {}
                    Err(error) => return Err(error),
                }
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 3 / 2);
        }
    }
}
