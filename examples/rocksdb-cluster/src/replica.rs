//! A state machine that a program shares with its node. A new program needs only an `OnDiskHandle`, which also follows a repair.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use d_engine::state_machine::{
    ApplyResult, Entry, LogId, OnDisk, Result, SnapshotChecksum, SnapshotMetadata, StateMachine, async_trait,
};
use d_engine::{Node, NodeConfig, StartupError};

use crate::{Store, View};

/// A running node and its documents. Drop both before you start the node again.
pub struct Replica {
    /// Proposes commands, and waits until the documents are current.
    pub node: Node,
    /// The state machine that the node applies commands to.
    pub documents: Documents,
}

impl Replica {
    /// Starts a node with the documents in the subdirectory `state` of its data directory.
    ///
    /// # Errors
    /// If the node cannot start.
    pub async fn start(config: NodeConfig) -> Result<Self, StartupError> {
        let (sender, opened) = mpsc::channel();
        let open = move |dir: &Path| {
            // The handle is weak, because a repair closes the database and opens another.
            Documents::open(dir).inspect(|documents| drop(sender.send(Arc::downgrade(&documents.0))))
        };
        let node = Node::builder(config).open_state_machine(open).start().await?;
        let shared = opened.try_iter().last().and_then(|shared| shared.upgrade());
        Ok(Self { node, documents: Documents(shared.expect("a running node holds its state machine")) })
    }
}

/// The documents of one node.
pub struct Documents(Arc<OnDisk<Store>>);

impl Documents {
    /// Opens the store in `dir`, or creates it.
    ///
    /// # Errors
    /// If the store is in use or damaged, or cannot be written.
    pub fn open(dir: &Path) -> Result<Self> {
        Ok(Self(Arc::new(crate::open(dir)?)))
    }

    /// Returns this replica's current state, which may be behind the cluster's.
    pub fn view(&self) -> View {
        View::owning(self.0.view().expect("beginning a view reads nothing from the disk"))
    }
}

#[async_trait]
impl StateMachine for Documents {
    fn wrapped(&self) -> Option<&dyn StateMachine> {
        Some(&*self.0)
    }

    fn has_durable_state(&self) -> bool {
        self.0.has_durable_state()
    }

    fn check_command(&self, command: &[u8]) -> Result<()> {
        self.0.describe_command(command).map(drop)
    }

    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>> {
        self.0.apply(chunk).await
    }

    fn last_applied(&self) -> LogId {
        self.0.last_applied()
    }

    fn persist_last_applied(&self, last_applied: LogId) -> Result<()> {
        self.0.persist_last_applied(last_applied)
    }

    async fn generate_snapshot_data(&self, dir: PathBuf, last_included: LogId) -> Result<SnapshotChecksum> {
        self.0.generate_snapshot_data(dir, last_included).await
    }

    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        self.0.apply_snapshot_from_file(metadata, path).await
    }
}
