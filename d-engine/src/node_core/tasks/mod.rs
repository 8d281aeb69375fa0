//! The node's background tasks. [`start`] lists all that run for the node's lifetime; no code outside this folder can spawn one.

pub(crate) mod access;
pub(crate) mod app;
pub(crate) mod checks;
pub(crate) mod membership;
pub(crate) mod revision_bump;
mod runtime;
mod sampling;
mod space;

use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use d_engine_core::Error;
use d_engine_core::directory::OpenDirectory;

use super::NodeCore;
use super::requests::availability;
use crate::node_core::members;
use crate::node_core::tasks::checks::scrub;
use crate::util::sync::lock;
use crate::view::log_sizes::LogSizes;
use access::{admin_recovery, credentials};
pub(crate) use checks::scrub::Scrubbed;
use checks::{directory, repair_stop};
use membership::{identity, standing};
use space::{log_limit, quota};

/// The facts about a start that decide which tasks run.
pub(crate) struct Startup {
    /// The stores in the node's data directory. A volatile node has no directory.
    pub(crate) stores: Option<Scrubbed>,
    /// That directory. Tasks write only through it.
    pub(crate) dir: Option<OpenDirectory>,
    /// Its subdirectories, as of the time when the stores were opened.
    pub(crate) store_dirs: Vec<OpenDirectory>,
    /// The node started with a log, or may have lost one.
    pub(crate) has_restarted: bool,
    pub(crate) standing: standing::Task,
    /// The sizes of the applied entries, and the last entry that an earlier run has applied.
    pub(crate) log_sizes: (Arc<LogSizes>, u64),
}

/// Starts every background task. Returns the scrub's thread, which the caller must join.
pub(crate) fn start(node: &Arc<NodeCore>, startup: Startup) -> Option<JoinHandle<()>> {
    let Startup { stores, dir, store_dirs, has_restarted, standing, log_sizes } = startup;
    let (weak, config) = (|| Arc::downgrade(node), &node.config);
    let election_timeout = Duration::from_millis(config.raft.election_timeout_max_ms);

    node.spawn(membership::watch(weak(), election_timeout));
    node.spawn(standing.run(node));
    node.spawn(runtime::watch(weak()));
    node.spawn(availability::monitor(weak()));
    node.spawn(membership::priority::watch(weak()));
    node.spawn(quota::watch_own(weak()));
    node.spawn(members::watch(node, dir.clone()));
    if revision_bump::awaits_jump(node) {
        node.spawn(revision_bump::jump(weak()));
    }
    if node.app.is_some() {
        node.spawn(app::install_app(weak()));
        node.spawn(app::fire_timers(weak()));
        node.spawn(app::threads::supervise(Arc::clone(node)));
        node.spawn(app::clocks::watch(weak()));
    }

    #[cfg(feature = "server")]
    node.spawn(sampling::watch_space(weak()));

    let (sizes, restored) = log_sizes;
    node.spawn(log_limit::measure_restored(node, Arc::clone(&sizes), restored));
    node.spawn(log_limit::enforce(node, Arc::clone(&sizes)));
    if let Some(dir) = &dir {
        node.spawn(space::watch(node, dir.clone()));
        node.spawn(space::relief::run(weak(), dir.clone(), sizes));
        node.spawn(space::quorum::watch(weak()));
        node.spawn(directory::watch(weak(), dir.clone(), store_dirs));
    }
    let identity_file = config.node.identity_file.clone().filter(|_| dir.is_some());
    if config.cluster.id.is_some() || identity_file.is_some() {
        node.spawn(identity::record(weak(), identity_file));
    }

    node.spawn(checks::conduct_checks(weak()));
    node.spawn(checks::stop_reads_if_diverged(weak()));
    node.spawn(repair_stop::watch_unreadable_state(weak()));
    node.spawn(repair_stop::retry_marker(weak()));
    if config.repair.check_interval_ms > 0 {
        node.spawn(checks::check_copies(weak(), Duration::from_millis(config.repair.check_interval_ms)));
    }
    if config.repair.check_interval_ms > 0 && has_restarted {
        node.spawn(checks::check_after_restart(weak()));
    }

    node.spawn(sampling::report_regularly(weak()));
    node.spawn(sampling::report_stores(weak()));
    if stores.is_some() {
        node.spawn(sampling::measure_storage(weak()));
    }
    if let Some(control) = node.access_control() {
        node.spawn(access::floor::establish(weak()));
        node.spawn(credentials::expire_tokens(Arc::downgrade(&control)));
        if let Some(dir) = &dir {
            node.spawn(admin_recovery::serve(weak(), dir.clone()));
        }
    }
    scrub::start_scrubs(node, stores?)
}

/// Returns the node unless it is stopping. A task holds it only while it works, so that the node can be dropped.
pub(crate) fn running(node: &Weak<NodeCore>) -> Option<Arc<NodeCore>> {
    node.upgrade().filter(|node| node.events.takes_calls())
}

impl NodeCore {
    /// Purges committed entries that a reader has found damaged.
    pub(super) fn purge_in_background(&self, entries: RangeInclusive<u64>, damage: Error) {
        self.spawn(self.purger().purge_or_fail(entries, damage));
    }

    /// Starts a task that is aborted when the node stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// tokio compiles its task machinery again for each type of future, so all tasks share one type.
    fn spawn_boxed(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let mut tasks = lock(&self.tasks);
        // Finished tasks would otherwise accumulate.
        while tasks.try_join_next().is_some() {}
        if self.events.takes_calls() {
            tasks.spawn(task);
        }
    }

    pub(crate) fn end_tasks(&self) {
        lock(&self.tasks).abort_all();
        self.app.iter().for_each(|app| app.close());
    }
}
