//! Starts the node again until a repair has succeeded.

use std::time::Duration;

use d_engine::{Node, NodeConfig, StartupError};

use super::log::warn;
use super::supervisor;
use crate::program;

const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How often a failed node is asked whether the cause was damage.
const POLL: Duration = Duration::from_millis(100);

/// Starts the node. While its repair must wait for the other members, this logs why and retries.
pub(super) async fn start(config: &NodeConfig) -> Result<Node, StartupError> {
    let attempts = async {
        let mut logged = String::new();
        loop {
            match program::builder(config.clone()).start().await {
                Err(error @ StartupError::RepairPending { .. }) => {
                    let why = error.to_string();
                    if why != logged {
                        warn(format_args!("node {}: {why}", config.node.id));
                        supervisor::report_waiting(&why);
                        logged = why;
                    }
                    tokio::time::sleep(RETRY_AFTER).await;
                }
                started => return started,
            }
        }
    };
    tokio::select! {
        started = attempts => started,
        never = supervisor::report_life_while_starting(), if config.repair.automatic => match never {},
    }
}

/// Completes when the node has failed with damage that a restart will repair.
pub(super) async fn until_due(node: &Node) {
    let failure = node.failed().await;
    while !node.needs_repair() {
        tokio::time::sleep(POLL).await;
    }
    if node.config().repair.automatic {
        return warn(format_args!("node {} restarts to repair itself; {failure}", node.id()));
    }
    warn(format_args!("node {} needs a repair; restart it with --set repair.automatic=true", node.id()));
    std::future::pending().await
}
