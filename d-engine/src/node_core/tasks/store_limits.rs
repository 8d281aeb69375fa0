//! Learns and stores the limits of the other members' stores, so that they apply while a member is down.

use std::sync::Arc;
use std::time::Duration;

use d_engine_core::directory::OpenDirectory;

use crate::data_dir::member_limits;
use crate::node_core::NodeCore;
use crate::util::sync::lock;
use crate::util::threads::spawn_blocking;

const INTERVAL: Duration = Duration::from_secs(1);

/// Reads the stored limits at once, and returns the task that keeps them up to date.
pub(super) fn remember(core: &Arc<NodeCore>, dir: Option<OpenDirectory>) -> impl Future<Output = ()> + use<> {
    let mut stored = dir.as_ref().map(|_| member_limits::read(&core.config.node.data_dir)).unwrap_or_default();
    lock(&core.limits.declared).clone_from(&stored);
    let node = Arc::downgrade(core);
    async move {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Some(node) = node.upgrade().filter(|node| node.events.takes_calls()) else { return };
            node.learn_store_limits().await;
            let declared = lock(&node.limits.declared).clone();
            drop(node);
            let Some(dir) = dir.clone().filter(|_| declared != stored) else { continue };
            let write = move || dir.within(|dir| member_limits::write(dir, &declared)).map(|()| declared);
            match spawn_blocking(write).await {
                Ok(Ok(declared)) => stored = declared,
                Ok(Err(error)) => tracing::debug!(%error, "cannot store the members' limits; will retry"),
                Err(_) => return,
            }
        }
    }
}
