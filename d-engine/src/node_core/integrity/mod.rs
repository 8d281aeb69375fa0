//! [`Integrity`]: whether the node's data is intact, equal to the other replicas' and its own.

mod checks;
mod claims;
mod directory;
mod lineage;
mod location;
mod repair_stop;
mod scrub;
mod verdict;
mod votes;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use d_engine_core::directory::OpenDirectory;

use super::NodeCore;
use super::reports::Reports;
use super::tasks::{Rounds, Subject};
use checks::CheckRequest;
use repair_stop::Reader;
pub(crate) use scrub::Scrubbed;

pub(crate) struct Integrity {
    core: Arc<NodeCore>,
    reports: Arc<Reports>,
    check_request: Arc<CheckRequest>,
}

impl Integrity {
    pub(super) fn new(core: &Arc<NodeCore>, reports: &Arc<Reports>) -> Arc<Self> {
        Arc::new(Self { core: Arc::clone(core), reports: Arc::clone(reports), check_request: Arc::default() })
    }

    /// Returns the scrub's thread. A volatile node has neither `dir` nor `stores`.
    pub(super) fn start(
        self: &Arc<Self>,
        dir: Option<OpenDirectory>,
        store_dirs: Vec<OpenDirectory>,
        stores: Option<Scrubbed>,
        has_restarted: bool,
    ) -> Option<JoinHandle<()>> {
        let node = &self.core;
        let weak = || Arc::downgrade(self);
        if let Some(dir) = dir {
            node.spawn(lineage::record(Rounds::of(node)));
            node.spawn(location::renew(Rounds::of(node), node.view.status().doubt.is_some()));
            node.spawn(directory::watch(Arc::downgrade(node), dir, store_dirs));
        }
        if !node.state_files.claims.is_empty() {
            node.spawn(claims::renew(Rounds::of(node)));
        }
        node.spawn(checks::conduct_checks(weak()));
        node.spawn(checks::stop_reads_if_diverged(Arc::downgrade(node)));
        node.spawn(repair_stop::watch_unreadable_state(weak(), Reader::Check));
        node.spawn(repair_stop::watch_unreadable_state(weak(), Reader::Snapshot));
        node.spawn(repair_stop::retry_marker(Arc::clone(&node.view), Arc::clone(&node.events)));
        let interval = Duration::from_millis(node.config.repair.check_interval_ms);
        if !interval.is_zero() {
            node.spawn(checks::check_copies(weak(), interval));
            if has_restarted {
                node.spawn(checks::check_after_restart(weak()));
            }
        }
        scrub::start_scrubs(self, stores?)
    }
}

impl Subject for Integrity {
    fn core(&self) -> &NodeCore {
        &self.core
    }
}

/// Makes every copy of the data directory that was taken during this run out of date.
pub(super) async fn renew_at_shutdown(node: &NodeCore) {
    location::renew_at_shutdown(node).await;
    claims::renew_at_shutdown(node).await;
}
