//! Progress laws: slow disks make a cluster slow, but do not stop it or cost it its leader.

use std::time::Duration;

use super::clients::Outcome;
use super::world::World;
use super::{Breach, Violation};
use crate::NodeId;

type Result<T> = std::result::Result<T, Box<Violation>>;

/// How often a client checks its request.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Longer than any message from the time of the faults stays in flight.
const DRAIN_TIME: Duration = Duration::from_secs(6);

impl World {
    /// Makes every fsync of a node take `time`, including after restarts and while the world settles.
    pub fn set_sync_time(&mut self, node: NodeId, time: Duration) {
        self.node_mut(node).sync_time = Some(time.as_micros() as u64);
    }

    /// Writes a command, retrying if it is rejected or the leader changes, and returns how long that took.
    ///
    /// # Errors
    /// No write is acknowledged within `limit`, or another law is violated.
    pub fn demand_write(&mut self, limit: Duration) -> Result<Duration> {
        let began = self.time();
        let mut attempt: Option<(NodeId, u64)> = None;
        while self.time() <= began + limit {
            match attempt.map(|(node, request)| (node, self.outcome(request))) {
                Some((_, Outcome::Done(_))) => return Ok(self.time() - began),
                Some((node, Outcome::Unknown | Outcome::Accepted(_))) if self.leader() == Some(node) => {}
                _ => {
                    attempt = self.leader().map(|node| self.propose(node).map(|request| (node, request))).transpose()?
                }
            }
            self.run_for(POLL_INTERVAL)?;
        }
        let detail = format!("no write was acknowledged within {} ms", limit.as_millis());
        Err(self.violation(Breach::new("Working Disks Make Progress", detail)))
    }

    /// Writes one command after another for `time`, and returns how long each took.
    ///
    /// # Errors
    /// A write takes longer than `limit`, the leader or its term changes, or another law is violated.
    pub fn demand_steady_writes(&mut self, time: Duration, limit: Duration) -> Result<Vec<Duration>> {
        let leadership = |world: &Self| world.leader().and_then(|node| Some((node, world.status(node)?.term)));
        let (before, end) = (leadership(self), self.time() + time);
        let mut times = Vec::new();
        while self.time() < end {
            times.push(self.demand_write(limit)?);
            let after = leadership(self);
            if after != before {
                let detail = format!("the leader and its term changed from {before:?} to {after:?} without a fault");
                return Err(self.violation(Breach::new("A Leader Yields Only To A Better Disk", detail)));
            }
        }
        Ok(times)
    }

    /// If the seed has made all disks slow, the settled cluster must keep its leader and need only a few fsyncs per write.
    pub(super) fn demand_progress_on_slow_disks(&mut self) -> Result<()> {
        let Some(sync_time) = self.extremes.sync_time.map(Duration::from_micros) else { return Ok(()) };
        self.run_for(DRAIN_TIME + sync_time * 4)?;
        // A leader whose disk is lost hands over at its next write.
        self.demand_write(super::script::SETTLE_LIMIT)?;
        self.demand_steady_writes(sync_time * 4, sync_time * 4 + Duration::from_millis(500)).map(drop)
    }
}
