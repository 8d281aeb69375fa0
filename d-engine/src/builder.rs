//! Puts a node together and checks that nothing is missing; starts nothing.

use std::sync::Arc;

use d_engine_core::{LogStore, MetaStore, StateMachine, StorageEngine};
use tokio::sync::watch;

use crate::disk::delay::DiskDelay;
use crate::lifecycle::start::{Setup, Storage, start};
use crate::node::Node;
use crate::transport::in_process::LocalRouter;
use crate::util::clock::{BootClock, Clock};
use crate::{NodeConfig, StartupError};

/// Builds a [`Node`] from a configuration, a storage engine and a state machine.
///
/// ```no_run
/// # async fn doc() -> Result<(), Box<dyn std::error::Error>> {
/// use std::sync::Arc;
/// use d_engine::{KvStateMachine, NodeBuilder, NodeConfig};
/// # use d_engine::file::{FileKvStore, FileStorageEngine};
///
/// let (_stop, shutdown_rx) = tokio::sync::watch::channel(());
/// let node = NodeBuilder::new(NodeConfig::for_dir("./data"), shutdown_rx)
///     .storage_engine(Arc::new(FileStorageEngine::open("./data/log")?))
///     .state_machine(Arc::new(KvStateMachine::new(FileKvStore::open("./data/kv")?)?))
///     .start()
///     .await?;
/// # let _ = node;
/// # Ok(())
/// # }
/// ```
pub struct NodeBuilder {
    config: NodeConfig,
    shutdown: watch::Receiver<()>,
    storage: Option<Storage>,
    machine: Option<Arc<dyn StateMachine>>,
    router: Option<LocalRouter>,
    clock: Arc<dyn Clock>,
    pub(crate) disk_delay: DiskDelay,
}

/// An `Arc` of a state machine, including `Arc<dyn StateMachine>`. This trait is sealed.
pub trait SharedStateMachine: sealed::Sealed {
    /// Converts the state machine into a trait object.
    fn into_dyn(self) -> Arc<dyn StateMachine>;
}

impl<M: StateMachine> SharedStateMachine for Arc<M> {
    fn into_dyn(self) -> Arc<dyn StateMachine> {
        self
    }
}

impl SharedStateMachine for Arc<dyn StateMachine> {
    fn into_dyn(self) -> Arc<dyn StateMachine> {
        self
    }
}

mod sealed {
    pub trait Sealed {}
    impl<M: ?Sized> Sealed for std::sync::Arc<M> {}
}

impl NodeBuilder {
    /// Creates a builder for a node with the given configuration.
    ///
    /// The node shuts down, as with [`Node::shutdown`], when a value is sent on `shutdown` or when the sender is dropped while the node is
    /// running. If the sender is dropped before the node starts, the channel is ignored, and the node runs until it is shut down or
    /// dropped.
    pub fn new(config: NodeConfig, shutdown: watch::Receiver<()>) -> Self {
        Self {
            config,
            shutdown,
            storage: None,
            machine: None,
            router: None,
            clock: Arc::new(BootClock),
            disk_delay: DiskDelay::default(),
        }
    }

    /// Sets the storage engine, which stores the log and the hard state. Required.
    #[must_use]
    pub fn storage_engine(mut self, engine: Arc<impl StorageEngine>) -> Self {
        self.storage = Some(Storage {
            is_volatile: engine.is_volatile(),
            never_waits: engine.never_waits(),
            survives_power_loss: engine.survives_power_loss(),
            log: engine.log_store(),
            meta: engine.meta_store(),
        });
        self
    }

    /// Sets the log store and the metadata store separately, as an alternative to [`storage_engine`](NodeBuilder::storage_engine).
    ///
    /// Both stores must be durable: the node assumes that they survive a power failure.
    #[must_use]
    pub fn storage_parts(mut self, log: Arc<dyn LogStore>, meta: Arc<dyn MetaStore>) -> Self {
        self.storage = Some(Storage { log, meta, is_volatile: false, never_waits: false, survives_power_loss: true });
        self
    }

    /// Sets the state machine that applies committed entries. Required.
    ///
    /// The node flushes and stops the state machine when it shuts down.
    #[must_use]
    pub fn state_machine(mut self, machine: impl SharedStateMachine) -> Self {
        self.machine = Some(machine.into_dyn());
        self
    }

    /// Connects the node to other nodes in this process through `router` instead of the network. Intended for tests.
    #[must_use]
    pub fn in_process(mut self, router: &LocalRouter) -> Self {
        self.router = Some(router.clone());
        self
    }

    /// Sets the clock used for Raft timeouts and leader leases. Intended for tests.
    #[must_use]
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// Validates the builder without starting the node.
    ///
    /// # Errors
    /// Fails if the storage engine or the state machine is missing, if the configuration is invalid, or if the storage engine is not
    /// durable enough for a voter in a multi-node cluster.
    pub fn build(self) -> Result<Assembled, StartupError> {
        let missing = |part, method| StartupError::MissingPart { part, method };
        let storage = self.storage.ok_or(missing("storage engine", "storage_engine"))?;
        let machine = self.machine.ok_or(missing("state machine", "state_machine"))?;
        self.config.check()?;
        check_voter(&self.config, storage.is_volatile, storage.survives_power_loss)?;
        let Self { config, shutdown, router, clock, disk_delay, .. } = self;
        Ok(Assembled(Setup { config, shutdown, storage, machine, router, clock, disk_delay }))
    }

    /// Validates the builder and starts the node.
    ///
    /// # Errors
    /// Returns the errors of [`build`](NodeBuilder::build) and [`Assembled::start`].
    pub async fn start(self) -> Result<Node, StartupError> {
        self.build()?.start().await
    }
}

/// Refuses storage that forgets what a voter has promised, unless the configuration allows it.
pub(crate) fn check_voter(
    config: &NodeConfig,
    is_volatile: bool,
    survives_power_loss: bool,
) -> Result<(), StartupError> {
    // A node that joins votes with at least one other.
    let joined = if config.cluster.join.is_some() { 2 } else { 0 };
    let members = config.cluster.peers.len().max(joined);
    let what = match () {
        () if is_volatile => "loses all data when the process exits",
        () if !survives_power_loss => "can lose data in a power failure",
        () => return Ok(()),
    };
    if members > 1 && !config.cluster.allow_unsafe_voters {
        return Err(StartupError::UnsafeVoter { what, members });
    }
    Ok(())
}

/// A validated node that has not been started yet. Returned by [`NodeBuilder::build`].
pub struct Assembled(Setup);

impl Assembled {
    /// Starts the node.
    ///
    /// Must be called within a tokio runtime that outlives the node. The cluster may not have a leader yet when this returns; use
    /// [`Node::wait_ready`] to wait for one.
    ///
    /// # Errors
    /// Fails if the listen address is in use, the storage cannot be read, or the data directory is inconsistent or belongs to another node.
    /// Nothing is left running after an error.
    pub async fn start(self) -> Result<Node, StartupError> {
        let (core, shutdown) = start(self.0).await?;
        Ok(Node::new(core, shutdown))
    }
}
