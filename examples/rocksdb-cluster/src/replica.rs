//! Starts a node whose database the program can query directly.

use std::path::Path;
use std::sync::{Arc, mpsc};

use d_engine::{Node, NodeConfig, StartupError};

use crate::Documents;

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
