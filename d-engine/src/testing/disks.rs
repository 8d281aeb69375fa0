//! Slow and stalled disks.

use std::time::Duration;

use d_engine_raft::NodeId;

use super::Cluster;
use crate::util::sync::lock;

/// Disk faults. They affect the log and the hard state, but not the state machine or snapshots.
impl Cluster {
    /// Adds `delay` to each batch of writes on node `id`, as if an fsync took that long.
    ///
    /// The delay lasts until [`heal`](Cluster::heal) or the next call for this node, even if the node restarts.
    pub fn slow_disk(&self, id: NodeId, delay: Duration) {
        if let Some(seat) = lock(&self.seats).get(&id) {
            seat.disk_delay.set(delay);
        }
    }

    /// Keeps the writes of node `id` from completing, until [`heal`](Cluster::heal) or [`slow_disk`](Cluster::slow_disk).
    ///
    /// The node can still be killed or shut down.
    pub fn stall_disk(&self, id: NodeId) {
        self.slow_disk(id, Duration::MAX);
    }
}
