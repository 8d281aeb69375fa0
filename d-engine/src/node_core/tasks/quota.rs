//! Keeps a node's view of its own quota and of the other voters' quotas up to date.

use std::sync::Weak;
use std::time::Duration;

use d_engine_api::{Quota, Reason};
use tokio::time::{Instant, sleep};

use crate::node_core::NodeCore;
use crate::node_core::requests::quota::POLL_INTERVAL;

/// The interval at which a node checks its own memory.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The minimum interval between two log messages. A cluster at its quota can change state many times per second.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Follows the memory of this process. The leader also logs when the quota needs attention, is exceeded, or has room again.
pub(super) async fn watch_own(node: Weak<NodeCore>) {
    let (mut logged, mut quiet_until) = ((false, false), Instant::now());
    loop {
        let Some(node) = node.upgrade().filter(|node| node.events.takes_calls()) else { return };
        node.update_quota().await;
        if let Some(quota) = node.quota().filter(|_| node.view.leader() == Some(node.id())) {
            let state = (quota.needs_attention(), quota.is_exceeded());
            if state != logged && Instant::now() >= quiet_until {
                (logged, quiet_until) = (state, Instant::now() + LOG_INTERVAL);
                node.log_quota(quota);
            }
        }
        drop(node);
        sleep(CHECK_INTERVAL).await;
    }
}

/// Follows the quotas of the other voters. Followers do so too, because any of them may become the leader.
pub(super) async fn watch_peers(node: Weak<NodeCore>) {
    loop {
        let Some(node) = node.upgrade().filter(|node| node.events.takes_calls()) else { return };
        let mut interval = CHECK_INTERVAL;
        if node.needs_peer_quotas() {
            node.update_peer_quotas().await;
            if !node.depends_on_peer_quotas() {
                interval = POLL_INTERVAL;
            }
        }
        drop(node);
        sleep(interval).await;
    }
}

impl NodeCore {
    fn log_quota(&self, quota: Quota) {
        let text = match () {
            () if quota.is_exceeded() => Reason::from(quota).to_string(),
            () if quota.needs_attention() => format!("{quota}; writes that add data are accepted up to 100%"),
            () => format!("{quota}; writes are accepted"),
        };
        match quota.needs_attention() {
            true => tracing::warn!(node = self.id(), "{text}"),
            false => tracing::info!(node = self.id(), "{text}"),
        }
        self.view.events.note(text);
    }
}
