//! A running node. [`NodeCore`] is the state that all of its subjects share, and [`Running`] puts them together.
//!
//! `ARCHITECTURE.md` lists the modules in the order in which they may use each other.

mod health;
mod integrity;
mod key_value;
mod leadership;
mod members;
mod membership;
mod reports;
mod requests;
mod service;
mod space;
mod tasks;

use std::hash::{BuildHasher as _, RandomState};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use d_engine_api::{ClientError, LeaderHint, PartNames, Problem, Reason};
use d_engine_core::Error;
use d_engine_raft::NodeId;
use d_engine_types::command::BASE_FEATURE_LEVEL;
use d_engine_types::foreign_text::excerpt;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::NodeConfig;
use crate::apply::access_floor::AccessFloor;
use crate::data_dir::location::Location;
use crate::event_loop::EventLoop;
use crate::event_loop::failures::kind_of;
use crate::machine::Machine;
use crate::machine::files::StateFiles;
use crate::machine::handle::MachineHandle;
use crate::machine::read_pool::ReadPool;
use crate::metrics::Work;
use crate::snapshots::store::SnapshotStore;
use crate::transport::Transport;
use crate::util::clock::Clock;
use crate::util::sync::lock;
use crate::util::threads::BLOCKING_WORK;
use crate::view::View;
use health::monitor::Availability;
pub(crate) use integrity::Scrubbed;
use key_value::KeyValueService;
pub use key_value::recover_admin;
pub(crate) use key_value::{JUMP_MAX, SHORT_COPY_BYTES, SHORT_JUMP};
pub(crate) use membership::StandingTask;
pub use requests::committed::Committed;
#[cfg(feature = "server")]
pub(crate) use service::interface::take_peer_event;
pub(crate) use service::{Running, Startup};

/// The highest [feature level](d_engine_types::KvCommand::feature_level) that this version can apply, which peers learn in the
/// handshake. Unlike the cluster's own level ([`d_engine_raft::FEATURE_LEVEL`]), it is not written to the log, so a node can be
/// downgraded.
pub(crate) const FEATURE_LEVEL: u32 = 5;
/// From this level on, a member with a custom state machine can apply [envelopes](d_engine_api::envelope).
const ID_TABLE_LEVEL: u32 = 5;

/// The level that a node with `machine` offers.
pub(crate) fn feature_level(machine: &Machine) -> u32 {
    if machine.misreads_envelopes() { BASE_FEATURE_LEVEL } else { FEATURE_LEVEL }
}

/// How long a call waits before it asks again, unless an election ends earlier.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The state that several subjects share. What only one of them uses belongs in its own struct.
pub(crate) struct NodeCore {
    pub(crate) config: NodeConfig,
    pub(crate) events: Arc<EventLoop>,
    pub(crate) view: Arc<View>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) state_files: Arc<StateFiles>,
    pub(crate) location: Option<Arc<Location>>,
    applied: Arc<AtomicU64>,
    clock: Arc<dyn Clock>,
    work: Arc<Work>,
    members: members::Members,
    /// Shared while a member is being added, and exclusive while the cluster moves to a new version of the state machine.
    member_additions: tokio::sync::RwLock<()>,
    pub(crate) standing: crate::standing::Published,
    availability: Availability,
    own_limits: d_engine_core::StoreLimits,
    /// `None` for a custom state machine.
    key_value: Option<KeyValueService>,
    /// Tasks of the node itself; they end with it.
    tasks: Mutex<JoinSet<()>>,
    /// Each task holds a clone, and so does its blocking work, which an abort does not stop.
    task_work: Arc<()>,
    /// Released at the end, so that the machine's directory is free although handles of the node remain.
    machine: Arc<MachineHandle>,
    /// Whether reads run on the caller's thread. Otherwise they may block, and run on `reads`.
    never_waits: bool,
    reads: Arc<ReadPool>,
    /// Runs the program's own queries of an `OnDisk`. A slow one says nothing about the store, and must not delay `reads`.
    direct_reads: Arc<ReadPool>,
    has_id_table: bool,
    /// Names `clock` in the stamps of commands.
    clock_id: u64,
    names: PartNames,
    /// A linearizable read has succeeded since the start.
    has_caught_up: AtomicBool,
}

/// What a [`NodeCore`] is made of.
pub(crate) struct NodeParts {
    pub(crate) config: NodeConfig,
    pub(crate) events: Arc<EventLoop>,
    pub(crate) view: Arc<View>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) state_files: Arc<StateFiles>,
    pub(crate) location: Option<Arc<Location>>,
    pub(crate) applied: Arc<AtomicU64>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) work: Arc<Work>,
    pub(crate) machine: Arc<Machine>,
    pub(crate) access_floor: Arc<AccessFloor>,
    pub(crate) names: PartNames,
    pub(crate) log_limits: d_engine_core::StoreLimits,
    /// Why this node must remain the only voter.
    pub(crate) voting_risk: Option<&'static str>,
}

impl NodeCore {
    fn new(parts: NodeParts) -> Self {
        let NodeParts { config, machine, names, applied, .. } = parts;
        let handle = Arc::new(MachineHandle::new(&machine));
        let memory_limit = crate::host::memory::limit();
        let pool = || ReadPool::new(Arc::clone(&handle), config.limits.max_inflight_proposals, memory_limit);
        Self {
            reads: pool(),
            direct_reads: pool(),
            never_waits: machine.never_waits(),
            availability: Availability::new(&config, applied.load(Ordering::Acquire)),
            own_limits: parts.log_limits.and(machine.store_limits()),
            key_value: KeyValueService::of(&machine, &config, parts.access_floor),
            config,
            events: parts.events,
            view: parts.view,
            transport: parts.transport,
            snapshots: parts.snapshots,
            state_files: parts.state_files,
            location: parts.location,
            clock: parts.clock,
            work: parts.work,
            applied,
            members: members::Members::default(),
            member_additions: tokio::sync::RwLock::default(),
            standing: crate::standing::Published::default(),
            tasks: Mutex::default(),
            task_work: Arc::default(),
            has_id_table: machine.has_id_table(),
            clock_id: RandomState::new().hash_one(()),
            machine: handle,
            names,
            has_caught_up: AtomicBool::new(false),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.config.node.id
    }

    /// Index of the last applied entry.
    fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.config.request_timeout()
    }

    pub(crate) fn leads(&self) -> bool {
        self.view.leader() == Some(self.id())
    }

    fn leads_in(&self, term: u64) -> bool {
        let leadership = self.view.leadership();
        let now = leadership.borrow();
        now.term == term && now.leader == Some(self.id())
    }

    /// A voter that has been silent for longer does not count as one that answers.
    pub(crate) fn silence_max(&self) -> Duration {
        Duration::from_millis(self.config.raft.election_timeout_max_ms)
    }

    fn not_leader(&self) -> ClientError {
        let leader = self.view.leader().filter(|leader| *leader != self.id());
        let hint = |node| LeaderHint { node, address: self.view.address_of(node).unwrap_or_default() };
        ClientError::NotLeader { leader: leader.map(hint) }
    }

    /// Starts a task that is aborted when the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// tokio compiles its task machinery again for each type of future, so all tasks share one type.
    fn spawn_boxed(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let mut tasks = lock(&self.tasks);
        // Finished tasks would otherwise accumulate.
        while tasks.try_join_next().is_some() {}
        if self.events.takes_calls() {
            tasks.spawn(BLOCKING_WORK.scope(Arc::clone(&self.task_work), task));
        }
    }

    /// Whether a task, or blocking work that one has begun, is still running.
    pub(crate) fn has_task_work(&self) -> bool {
        Arc::strong_count(&self.task_work) > 1
    }

    /// Keeps further requests from the state machine, and blocks until the reads in flight have ended.
    pub(crate) fn release_machine(&self) {
        self.machine.release();
        while !self.reads.is_idle() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

fn read_error(error: Error) -> ClientError {
    match error {
        Error::Unsupported { what } => Reason::Unsupported { why: excerpt(what) }.into(),
        Error::Invalid { why } => ClientError::malformed(excerpt(why)),
        other => ClientError::unavailable(Problem::new(
            kind_of(&other),
            format!("cannot read from the state machine: {other}"),
        )),
    }
}
