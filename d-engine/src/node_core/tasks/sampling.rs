//! Periodic measurements for the metrics and for `doctor`.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::apply::read_pool::job;
use crate::metrics::{StorageSizes, StoreMetrics};
use crate::node_core::NodeCore;
use crate::node_core::tasks::running;
use crate::util::sync::lock;
use crate::util::threads::spawn_blocking;

/// The interval between two reports, for recorders that give no notice of a scrape.
const INTERVAL: Duration = Duration::from_secs(5);
/// The interval between two measurements of the node's files.
const MEASURE_INTERVAL: Duration = Duration::from_secs(15);

pub(super) async fn report_regularly(node: Weak<NodeCore>) {
    loop {
        let Some(node) = running(&node) else { return };
        node.report();
        drop(node);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// A separate task, so that a hung disk does not stop the reports.
pub(super) async fn measure_storage(node: Weak<NodeCore>) {
    loop {
        let Some(dir) = node.upgrade().map(|node| node.config.node.data_dir.clone()) else { return };
        let sizes = spawn_blocking(move || StorageSizes::of(&dir)).await;
        let Some(node) = running(&node) else { return };
        *lock(&node.storage_sizes) = sizes.ok().flatten();
        drop(node);
        tokio::time::sleep(MEASURE_INTERVAL).await;
    }
}

/// Exports the stores' own metrics. They are collected on the read pool, because a store may block.
pub(super) async fn report_stores(node: Weak<NodeCore>) {
    let Some(mut exported) = node.upgrade().map(|node| StoreMetrics::new(node.id())) else { return };
    while let Some(node) = running(&node) {
        let view = Arc::clone(&node.view);
        let (collect, collected) = job(move |machine| [("log", view.log.metrics()), ("data", machine.store_metrics())]);
        // If the pool is busy, this round is skipped.
        let _ = node.reads.submit([collect]);
        drop(node);
        if let Ok(Ok(stores)) = collected.await {
            exported.report(&stores);
        }
        tokio::time::sleep(MEASURE_INTERVAL).await;
    }
}

/// Samples the free space as long as the node runs.
#[cfg(feature = "server")]
pub(super) async fn watch_space(node: Weak<NodeCore>) {
    loop {
        let Some(node) = running(&node) else { return };
        let sample = move || lock(&node.space).sample(&node.config.node.data_dir, node.clock.now());
        // An error means that the runtime is shutting down.
        let _ = spawn_blocking(sample).await;
        tokio::time::sleep(crate::host::space::SpaceTrend::INTERVAL).await;
    }
}
