//! The node's background tasks. [`start`] lists all that run for the node's lifetime; no code outside this folder can spawn one.

mod access_floor;
mod addresses;
pub(super) mod admin_recovery;
mod app;
mod app_threads;
pub(super) mod checks;
pub(super) mod clocks;
pub(super) mod cluster_watch;
mod credentials;
mod directory;
mod identity;
#[cfg(feature = "server")]
mod join;
mod log_limit;
mod member_levels;
#[cfg(feature = "server")]
mod older_cluster;
mod priority;
mod problems;
mod promotion;
mod quota;
mod rejoin;
mod repair_stop;
pub(super) mod revision_bump;
mod sampling;
mod scrub;
mod seeds;
mod silence;
mod space;
mod space_quorum;
mod space_relief;
mod store_limits;
mod superseded;

use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use d_engine_core::Error;
use d_engine_core::directory::OpenDirectory;

use super::NodeCore;
use super::requests::availability;
use crate::damage::Marker;
use crate::data_dir::identity_file::Expected;
use crate::transport::others::Others;
use crate::util::sync::lock;
use crate::view::log_sizes::LogSizes;
pub(crate) use scrub::Scrubbed;

/// The facts about a start that decide which tasks run.
pub(crate) struct Startup {
    /// The stores in the node's data directory. A volatile node has no directory.
    pub(crate) stores: Option<Scrubbed>,
    /// That directory. Tasks write only through it.
    pub(crate) dir: Option<OpenDirectory>,
    /// Its subdirectories, as of the time when the stores were opened.
    pub(crate) store_dirs: Vec<OpenDirectory>,
    pub(crate) expected: Option<Expected>,
    pub(crate) is_networked: bool,
    /// The node started with a log, or may have lost one.
    pub(crate) has_restarted: bool,
    /// Set if the node may have to replace an earlier incarnation. The marker is present if it certainly has to.
    pub(crate) rejoin: Option<(Others, Option<Marker>)>,
    /// Set if the node has seeds, and no cluster yet.
    pub(crate) seeds: Option<Others>,
    /// The sizes of the applied entries, and the last entry that an earlier run has applied.
    pub(crate) log_sizes: (Arc<LogSizes>, u64),
}

/// Starts every background task. Returns the scrub's thread, which the caller must join.
pub(crate) fn start(node: &Arc<NodeCore>, startup: Startup) -> Option<JoinHandle<()>> {
    let Startup { stores, dir, store_dirs, expected, is_networked, has_restarted, rejoin, seeds, log_sizes } = startup;
    let (weak, config) = (|| Arc::downgrade(node), &node.config);
    let election_timeout = Duration::from_millis(config.raft.election_timeout_max_ms);
    node.in_cluster(|cluster| cluster.is_replacing = matches!(rejoin, Some((_, Some(_)))));

    node.spawn(cluster_watch::watch_membership(weak(), election_timeout));
    node.spawn(superseded::watch(weak(), election_timeout));
    node.spawn(availability::monitor(weak()));
    node.spawn(priority::watch(weak()));
    node.spawn(quota::watch_own(weak()));
    node.spawn(quota::watch_peers(weak()));
    node.spawn(store_limits::remember(node, dir.clone()));
    if node.awaits_jump() {
        node.spawn(revision_bump::jump(weak()));
    }
    if node.app.is_some() {
        node.spawn(app::install_app(weak()));
        node.spawn(app::fire_timers(weak()));
        node.spawn(app_threads::supervise(Arc::clone(node)));
        node.spawn(clocks::watch(weak()));
    }

    #[cfg(feature = "server")]
    node.spawn(sampling::watch_space(weak()));
    #[cfg(feature = "server")]
    if let Some(address) = config.cluster.join.as_ref().filter(|_| is_networked && !config.has_seeds())
        && node.view.status().identity.cluster == 0
    {
        node.spawn(join::join(weak(), address.clone(), election_timeout));
    }
    if let Some(seeds) = seeds {
        node.spawn(seeds::ask(weak(), seeds));
    }
    if is_networked {
        node.spawn(member_levels::remember(node, dir.clone()));
    }
    if let Some((others, marker)) = rejoin {
        node.spawn(rejoin::rejoin(weak(), others, marker));
    }

    let (sizes, restored) = log_sizes;
    node.spawn(log_limit::measure_restored(node, Arc::clone(&sizes), restored));
    node.spawn(log_limit::enforce(node, Arc::clone(&sizes)));
    if let Some(dir) = &dir {
        node.spawn(space::watch(node, dir.clone()));
        node.spawn(space_relief::run(weak(), dir.clone(), sizes));
        node.spawn(space_quorum::watch(weak()));
        node.spawn(directory::watch(weak(), dir.clone(), store_dirs));
    }
    #[cfg(feature = "server")]
    if is_networked && !expected.as_ref().is_some_and(Expected::is_declared) {
        node.spawn(older_cluster::watch(weak(), dir.clone()));
    }
    let identity_file = config.node.identity_file.clone().filter(|_| dir.is_some());
    if expected.is_some() || identity_file.is_some() {
        node.spawn(identity::record(node, weak(), expected, identity_file));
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
        node.spawn(access_floor::establish(weak()));
        node.spawn(credentials::expire_tokens(Arc::downgrade(&control)));
        if let Some(dir) = &dir {
            node.spawn(admin_recovery::serve(weak(), dir.clone()));
        }
    }
    node.start_scrubs(stores?)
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
