//! Whether the node can serve, for probes and load balancers.

use std::time::Duration;

use d_engine_raft::PeerStatus;

use crate::node_core::NodeCore;

impl NodeCore {
    /// Whether callers are served: judged by the status, and by what the leader says is committed.
    pub(crate) fn readiness(&self) -> Result<(), String> {
        let status = self.status();
        // A node that ends takes no more calls, while its status stays as it was.
        if !self.events.takes_calls() && status.failure.is_none() {
            return Err(format!("node {} is shutting down", self.id()));
        }
        let readiness = status.readiness(self.view.status().cluster_commit).and_then(|()| self.check_jumped());
        // Probes need no token, so this is where an operator can see why clients are refused.
        match (readiness, self.check_access_state()) {
            (Err(why), Err(access)) => Err(format!("{why}; {access}")),
            (readiness, access) => readiness.and(access),
        }
    }

    /// Whether a follower of this leader can be counted on: it responds, and stores the entries that it lacks.
    pub(crate) fn is_active(&self, peer: &PeerStatus) -> bool {
        let silence_max = Duration::from_millis(self.config.raft.election_timeout_max_ms);
        peer.silent_for.is_some_and(|time| time <= silence_max) && peer.stalled_for < self.config.stall_limit()
    }
}
