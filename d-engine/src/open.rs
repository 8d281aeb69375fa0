//! The shortest way to a node: the built-in key-value machine on a storage engine, all in one directory.

mod check;
mod directory;
mod stores;

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;

use crate::config::Engine;
use crate::{Node, NodeBuilder, NodeConfig, NodeStores, StartupError};
pub use check::check_start;
pub use directory::engine_of;
use stores::Stores;

/// How long the one node of its cluster may take until it can serve.
const READY: Duration = Duration::from_secs(30);

/// Starts a single-node cluster with the built-in key-value store in `dir`, and waits until it accepts writes.
///
/// A new directory uses the `file` storage engine. The node has no network, and runs until it is shut down or its last handle is dropped.
///
/// # Errors
/// Fails if the directory is in use, is corrupt or belongs to another node, or if the node is not ready within 30 seconds.
pub async fn start(dir: impl Into<PathBuf>) -> Result<Node, StartupError> {
    // The node ends only when it is shut down: a sender that is dropped before the start does nothing.
    let (_, shutdown) = watch::channel(());
    let node = open(NodeConfig::for_dir(dir), shutdown).await?.start().await?;
    node.wait_ready(READY).await?;
    Ok(node)
}

/// Opens the configured data directory and returns a builder for a node with the built-in key-value store.
///
/// The log and the hard state are stored in the subdirectory `log`, and the key-value data in `kv`. If `storage.engine` is unset, an
/// existing directory keeps its engine and a new one uses `file`.
///
/// ```
/// # #[cfg(feature = "mem")]
/// # async fn doc(shutdown: tokio::sync::watch::Receiver<()>) -> Result<(), d_engine::StartupError> {
/// use d_engine::{NodeConfig, config::Engine};
///
/// let node = d_engine::open(NodeConfig::for_dir("./data").engine(Engine::Mem), shutdown).await?.start().await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Fails if the configuration is invalid, if the directory is in use, is corrupt or was created with a different engine, or if the engine
/// was not compiled in.
pub async fn open(mut config: NodeConfig, shutdown: watch::Receiver<()>) -> Result<NodeBuilder, StartupError> {
    config.check()?;
    // Before anything in the directory is opened, which changes it: it stays with its engine.
    check::voter(&config)?;
    crate::lifecycle::marker::check(&config.node.data_dir)?;
    let memory = crate::host::memory::limit();
    config.fit_to_memory(memory);
    let (dir, storage) = (config.node.data_dir.clone(), config.storage.clone());
    let compression = config.snapshot.compression;
    let stores = tokio::task::spawn_blocking(move || Stores::open(&dir, &storage))
        .await
        .map_err(|error| StartupError::system("opening the data directory")(std::io::Error::other(error)))??;
    Ok(stores.compressed(compression.into()).fitted(memory).build(config, shutdown))
}

/// Opens the stores in a data directory the way [`open`] does, for use with [`restore`](crate::restore()) and
/// [`Survivor`](crate::Survivor).
///
/// If `engine` is `None`, an existing directory keeps its engine and a new one uses `file`.
///
/// ```no_run
/// # async fn doc() -> Result<(), Box<dyn std::error::Error>> {
/// let engine = d_engine::engine_of("./n1".as_ref())?;
/// let survivor = d_engine::Survivor::open("./n1", move |dir| d_engine::stores(dir, engine)).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Same as [`open`].
pub fn stores(dir: &Path, engine: Option<Engine>) -> Result<NodeStores, d_engine_core::Error> {
    let storage = NodeConfig::default().storage;
    let storage = crate::config::StorageSection { engine, ..storage };
    Ok(Stores::open(dir, &storage)?.into_node_stores())
}

/// Calls [`stores`](stores()) with the `file` engine.
///
/// # Errors
/// Fails if the directory is in use, is corrupt or was created with a different engine.
pub fn file_stores(dir: &Path) -> Result<NodeStores, d_engine_core::Error> {
    stores(dir, Some(Engine::File))
}
