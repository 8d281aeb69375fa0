//! Functions that abbreviate common uses of [`NodeBuilder`](crate::NodeBuilder).

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::config::Engine;
use crate::rebuild::NodeStores;
use crate::{Node, NodeConfig, StartupError};

/// How long a single-node cluster may take to become ready.
const READY: Duration = Duration::from_secs(30);

/// Starts a single-node cluster with the built-in key-value store in `dir`, and waits until it accepts writes.
///
/// This is short for [`Node::builder`] with [`NodeConfig::for_dir`], followed by [`Node::wait_ready`]. The node has no network.
///
/// # Errors
/// Fails if the directory is in use, is corrupt or belongs to another node, or if the node is not ready within 30 seconds.
pub async fn start(dir: impl Into<PathBuf>) -> Result<Node, StartupError> {
    let node = Node::builder(NodeConfig::for_dir(dir)).start().await?;
    node.wait_ready(READY).await?;
    Ok(node)
}

/// Opens the log and the key-value machine in a data directory. This is short for [`NodeBuilder::into_stores`](crate::NodeBuilder::into_stores).
///
/// If `engine` is `None`, an existing directory keeps its engine and a new one uses `file`.
///
/// ```no_run
/// # async fn doc() -> Result<(), Box<dyn std::error::Error>> {
/// let engine = d_engine::storage::engine_of("./n1".as_ref())?;
/// let survivor = d_engine::recovery::Survivor::open("./n1", move |dir| d_engine::recovery::stores(dir, engine)).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Same as [`NodeBuilder::into_stores`](crate::NodeBuilder::into_stores).
pub fn stores(dir: &Path, engine: Option<Engine>) -> Result<NodeStores, d_engine_core::Error> {
    let mut config = NodeConfig::for_dir(dir);
    config.storage.engine = engine;
    Node::builder(config).into_stores()
}

/// Calls [`stores`](stores()) with the `file` engine.
///
/// # Errors
/// Fails if the directory is in use, is corrupt or was created with a different engine.
pub fn file_stores(dir: &Path) -> Result<NodeStores, d_engine_core::Error> {
    stores(dir, Some(Engine::File))
}
