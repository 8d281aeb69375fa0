//! An in-process cluster with fault injection, for testing applications and state machines.
//!
//! Each node runs the production code, with its own threads and data directory. Only the network is replaced, by channels that can be
//! partitioned and can delay, drop or throttle messages. Disks can be slowed down, stalled or erased.
//! The `wait_` methods let a test wait for a condition instead of sleeping.
//!
//! The seed determines the schedule returned by [`Cluster::faults`] and which messages [`Cluster::degrade_network`] drops. Threads and clocks are
//! real, so two runs with the same seed inject the same faults but may interleave differently.
//!
//! A killed node loses its memory and any data that it had not yet passed to the operating system. Power failures are not simulated here;
//! `d-engine-test-suite` tests storage engines against those.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = d_engine::testing::Cluster::builder(3).seed(7).start().await?;
//! for fault in cluster.faults(3) {
//!     cluster.inject(&fault).await?; // a kill, a partition, a lost directory, packet loss …
//!     cluster.wait_for_leader().await?.put("colour", "blue").await?;
//! }
//! cluster.digests_agree().await?;
//! # Ok(())
//! # }
//! ```

mod builder;
mod disks;
mod error;
mod fault;
mod injection;
mod narrow;
mod network;
mod ports;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use d_engine_api::{ClientError, Digest, NodeStatus, Operation, Reply};
use d_engine_core::LogId;
use d_engine_raft::NodeId;
use tokio::time::{Instant, sleep};

use crate::disk::delay::DiskDelay;
use crate::transport::in_process::LocalRouter;
use crate::util::sync::lock;
use crate::{Node, StartupError};

pub use builder::ClusterBuilder;
pub use error::TestError;
pub use fault::{Fault, FaultKind, schedule};

use builder::address;
use network::Links;

/// Between two looks whether something has come about.
const LOOK: Duration = Duration::from_millis(5);
/// A leader that no majority confirms within this time is looked for again.
const CONFIRMED_WITHIN: Duration = Duration::from_millis(500);

/// An in-process cluster for tests. Dropping it stops the nodes and deletes their data directories.
///
/// ```
/// use d_engine::testing::Cluster;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = Cluster::builder(3).seed(7).start().await?;
/// cluster.any().put("color", "green").await?;
///
/// // Isolate the leader; the other two nodes elect a new one.
/// let old = cluster.wait_for_leader().await?.id();
/// cluster.isolate(old);
/// let new = cluster.wait_for_leader().await?;
/// assert_ne!(new.id(), old);
/// new.put("color", "blue").await?;
///
/// // Kill and restart the old leader; no replica loses a write.
/// cluster.heal();
/// cluster.kill(old).await?;
/// cluster.restart(old).await?;
/// cluster.wait_until_caught_up().await?;
/// cluster.digests_agree().await?;
/// assert_eq!(cluster.node(old)?.get("color").await?.value.as_deref(), Some(&b"blue"[..]));
/// # Ok(())
/// # }
/// ```
///
/// Use [`ClusterBuilder::stores`] to test a custom state machine. Call the methods that add or remove nodes or inject faults from one task
/// only. [`Node`] handles can be used from any task.
pub struct Cluster {
    seats: Mutex<BTreeMap<NodeId, Seat>>,
    router: LocalRouter,
    links: Arc<Links>,
    ports: ports::Ports,
    options: ClusterBuilder,
    directory: tempfile::TempDir,
}

/// A place for a node, running or not.
#[derive(Default)]
struct Seat {
    node: Option<Node>,
    /// Its directory was new when the cluster was not: it waits to be added instead of founding one.
    joins: bool,
    disk_delay: DiskDelay,
}

impl Cluster {
    /// Starts a cluster of `size` nodes with file storage and the built-in key-value store, and waits until it is ready.
    ///
    /// # Errors
    /// Fails if a node cannot start or the cluster does not become ready in time.
    pub async fn start(size: u64) -> Result<Self, TestError> {
        Self::builder(size).start().await
    }

    /// Returns the ids of all nodes, including stopped ones.
    pub fn ids(&self) -> Vec<NodeId> {
        lock(&self.seats).keys().copied().collect()
    }

    /// Returns the running nodes.
    pub fn nodes(&self) -> Vec<Node> {
        lock(&self.seats).values().filter_map(|seat| seat.node.clone()).collect()
    }

    /// Returns the node with the given id.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub fn node(&self, id: NodeId) -> Result<Node, TestError> {
        lock(&self.seats).get(&id).and_then(|seat| seat.node.clone()).ok_or(TestError::NotRunning { node: id })
    }

    /// Returns the leader if there is one, or else any running node.
    ///
    /// # Panics
    /// Panics if no node is running.
    pub fn any(&self) -> Node {
        self.leader()
            .or_else(|| self.nodes().pop())
            .expect("no node is running; restart one before calling Cluster::any")
    }

    /// Returns the data directory of node `id`.
    pub fn directory(&self, id: NodeId) -> PathBuf {
        self.directory.path().join(format!("n{id}"))
    }

    /// Returns the seed that determines this cluster's faults.
    pub fn seed(&self) -> u64 {
        self.options.seed
    }

    /// Returns the node that claims to be the leader in the highest term. It may already have been deposed.
    pub fn leader(&self) -> Option<Node> {
        let terms = self.nodes().into_iter().map(|node| (node.status(), node));
        let leaders = terms.filter(|(status, _)| status.is_leader());
        leaders.max_by_key(|(status, _)| status.term).map(|(_, node)| node)
    }

    /// Waits for a leader that a quorum has confirmed, and returns it.
    ///
    /// # Errors
    /// Fails if there is no such leader before the timeout.
    pub async fn wait_for_leader(&self) -> Result<Node, TestError> {
        let started = Instant::now();
        loop {
            if let Some(leader) = self.leader()
                && leader.wait_ready(CONFIRMED_WITHIN).await.is_ok()
                && leader.is_leader()
            {
                return Ok(leader);
            }
            self.go_on(started, || "a confirmed leader".into()).await?;
        }
    }

    /// Proposes a command through any available node, retrying only after errors that guarantee it had no effect.
    ///
    /// # Errors
    /// Returns [`ClientError::Unknown`] if the command may have been applied, `Rejected` if it was rejected, or the last error when the
    /// timeout expires.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Reply, ClientError> {
        let command: &Bytes = &command.into();
        self.ask(|node| async move { node.propose(command.clone()).await }).await
    }

    /// Performs a linearizable read through any available node, retrying until one responds.
    ///
    /// # Errors
    /// Returns `Rejected` if the query was rejected, or the last error when the timeout expires.
    pub async fn read(&self, query: impl Into<Bytes>) -> Result<Reply, ClientError> {
        let query: &Bytes = &query.into();
        self.ask(|node| async move { node.read(query.clone()).await }).await
    }

    /// Asks one node after the other, the leader first, until one serves.
    async fn ask<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        call: impl Fn(Node) -> F,
    ) -> Result<T, ClientError> {
        let started = Instant::now();
        let mut last = ClientError::unavailable("no node is running");
        loop {
            for node in self.leader().into_iter().chain(self.nodes()) {
                match call(node).await {
                    Ok(answer) => return Ok(answer),
                    Err(error @ (ClientError::Unknown | ClientError::Rejected { .. })) => return Err(error),
                    Err(error) => last = error,
                }
            }
            if started.elapsed() > self.options.timeout {
                return Err(last);
            }
            sleep(LOOK).await;
        }
    }

    /// Takes a snapshot on node `id`, waits until it is durable, and returns the id of the last entry that it includes.
    ///
    /// # Errors
    /// Fails if the node is not running or the snapshot fails.
    pub async fn snapshot(&self, id: NodeId) -> Result<LogId, TestError> {
        let made = self.node(id)?.snapshot().await;
        made.map_err(|source| TestError::Call { doing: format!("taking a snapshot of node {id}"), source })
    }

    /// Waits until every running node has applied all committed entries.
    ///
    /// Stop writing first; otherwise the nodes may never be at the same entry at the same time.
    ///
    /// # Errors
    /// Fails on timeout, with an error that shows each node's progress.
    pub async fn wait_until_caught_up(&self) -> Result<(), TestError> {
        let started = Instant::now();
        loop {
            let goal = self.wait_for_leader().await?.status().commit;
            let has_caught_up = |status: &NodeStatus| status.applied == goal && status.failure.is_none();
            if self.nodes().iter().all(|node| has_caught_up(&node.status())) {
                return Ok(());
            }
            self.go_on(started, || "all nodes to apply the same entries".into()).await?;
        }
    }

    /// Waits until all running nodes have caught up, checks that their key-value stores have the same digest, and returns it.
    ///
    /// # Errors
    /// Fails if the digests differ or the nodes do not catch up in time.
    pub async fn digests_agree(&self) -> Result<Digest, TestError> {
        self.wait_until_caught_up().await?;
        let mut found = Vec::new();
        for node in self.nodes() {
            let doing = || format!("asking node {} for the digest of its state", node.id());
            let digest = node.digest().await.map_err(|source| TestError::Call { doing: doing(), source })?;
            found.push((node.id(), (digest.digest, digest.keys, digest.revision), digest));
        }
        all_equal(found)
    }

    /// Waits until all running nodes have caught up, checks that a local read of `query` gives the same response on each, and returns that
    /// response.
    ///
    /// This works with any state machine.
    ///
    /// # Errors
    /// Fails if the responses differ or the nodes do not catch up in time.
    pub async fn answers_agree(&self, query: impl Into<Bytes>) -> Result<Bytes, TestError> {
        let query = query.into();
        self.wait_until_caught_up().await?;
        let mut found = Vec::new();
        for node in self.nodes() {
            let doing = || format!("querying node {}", node.id());
            let reply = node.read_local(query.clone()).await;
            let reply = reply.map_err(|source| TestError::Call { doing: doing(), source })?;
            found.push((node.id(), reply.response.clone(), reply.response));
        }
        all_equal(found)
    }

    /// Stops a node abruptly, like `kill -9`: it does not finish requests, transfer leadership or flush its state machine.
    ///
    /// # Errors
    /// Fails if the node is not running or is blocked on storage.
    pub async fn kill(&self, id: NodeId) -> Result<(), TestError> {
        let node = self.stand_up(id)?;
        // First the silence: messages that its threads still make get nowhere.
        self.router.isolate(id);
        node.kill().await.map_err(|source| TestError::End { node: id, source })
    }

    /// Shuts a node down gracefully.
    ///
    /// # Errors
    /// Fails if the node is not running, had already failed, or is blocked on storage.
    pub async fn shut_down(&self, id: NodeId) -> Result<(), TestError> {
        let node = self.stand_up(id)?;
        node.shutdown().await.map_err(|source| TestError::End { node: id, source })
    }

    fn stand_up(&self, id: NodeId) -> Result<Node, TestError> {
        let node = lock(&self.seats).get_mut(&id).and_then(|seat| seat.node.take());
        let node = node.ok_or(TestError::NotRunning { node: id })?;
        self.update_port(id)?;
        Ok(node)
    }

    /// Starts a stopped node from its data directory, without waiting for it to become ready.
    ///
    /// # Errors
    /// Fails if the node is already running, does not exist or cannot start.
    pub async fn restart(&self, id: NodeId) -> Result<Node, TestError> {
        let (joins, disk_delay) = match lock(&self.seats).get(&id) {
            Some(Seat { node: None, joins, disk_delay }) => (*joins, disk_delay.clone()),
            Some(_) => return Err(TestError::Running { node: id }),
            None => return Err(TestError::NotRunning { node: id }),
        };
        let started = Instant::now();
        let node = loop {
            match self.options.start_node(id, self.directory(id), joins, &self.router, disk_delay.clone()).await {
                Ok(node) => break node,
                // A task of its life before may hold a file for a moment longer.
                Err(StartupError::Locked { .. }) if started.elapsed() < self.options.timeout => sleep(LOOK).await,
                Err(source) => return Err(TestError::Start { node: id, source }),
            }
        };
        self.router.heal(id);
        lock(&self.seats).entry(id).or_default().node = Some(node.clone());
        self.update_port(id)?;
        Ok(node)
    }

    /// Adds a node with an empty data directory, and waits until it is a voter.
    ///
    /// # Errors
    /// Fails if the node cannot start or is not promoted in time.
    pub async fn add(&self) -> Result<Node, TestError> {
        let id = self.ids().last().map_or(1, |last| last + 1);
        lock(&self.seats).insert(id, Seat { joins: true, ..Seat::default() });
        let node = self.restart(id).await?;
        self.until_done(Operation::AddLearner { node: id, address: address(id), promote: true }).await?;
        self.until_done(Operation::Promote { node: id }).await?;
        Ok(node)
    }

    /// Simulates a lost disk: deletes a node's data directory, replaces the node with an empty one that has the same id, and waits until
    /// that is a voter.
    ///
    /// # Errors
    /// Fails if the node does not exist or its replacement is not promoted in time.
    pub async fn wipe(&self, id: NodeId) -> Result<Node, TestError> {
        if let Some(seat) = lock(&self.seats).get_mut(&id) {
            seat.joins = true;
        }
        let node = self.erase(id).await?;
        self.until_done(Operation::Replace { old: id, node: id, address: address(id), promote: true }).await?;
        self.until_done(Operation::Promote { node: id }).await?;
        Ok(node)
    }

    /// Deletes a node's data directory and restarts it with the same configuration, without replacing it in the membership.
    ///
    /// The empty node stays among [`nodes`](Cluster::nodes) and refuses requests, as one that has lost its volume does. It never becomes
    /// ready, so [`wipe`](Cluster::wipe), [`remove`](Cluster::remove) or [`kill`](Cluster::kill) it before you wait for all nodes.
    ///
    /// # Errors
    /// Fails if the node does not exist or cannot start.
    pub async fn erase(&self, id: NodeId) -> Result<Node, TestError> {
        if self.node(id).is_ok() {
            self.kill(id).await?;
        }
        let path = self.directory(id);
        std::fs::remove_dir_all(&path).map_err(|source| TestError::Directory { path, source })?;
        self.restart(id).await
    }

    /// Removes a node from the membership and stops it.
    ///
    /// # Errors
    /// Fails if the removal does not succeed before the timeout.
    pub async fn remove(&self, id: NodeId) -> Result<(), TestError> {
        self.until_done(Operation::Remove { node: id }).await?;
        if self.node(id).is_ok() {
            self.kill(id).await?;
        }
        lock(&self.seats).remove(&id);
        Ok(())
    }

    /// Asks for a change until it is made: it may be asked for again, whatever became of the answer.
    async fn until_done(&self, operation: Operation) -> Result<(), TestError> {
        let started = Instant::now();
        while let Err(error) = self.any().operate(operation.clone()).await {
            self.go_on(started, || format!("{operation:?} ({error})")).await?;
        }
        Ok(())
    }

    /// Sleeps briefly, or returns an error if the timeout has expired.
    async fn go_on(&self, started: Instant, what: impl Fn() -> String) -> Result<(), TestError> {
        let within = self.options.timeout;
        if started.elapsed() > within {
            return Err(TestError::NotInTime { what: what(), within, seed: self.seed(), found: self.situation() });
        }
        sleep(LOOK).await;
        Ok(())
    }

    /// Where each node is, for a reader.
    fn situation(&self) -> String {
        let of = |(id, seat): (&NodeId, &Seat)| match seat.node.as_ref().map(Node::status) {
            None => format!("node {id} is not running"),
            Some(status) => format!(
                "node {id}: {} in term {}, committed {}, applied {}{}",
                status.role,
                status.term,
                status.commit,
                status.applied,
                status.failure.map(|why| format!(", failed: {why}")).unwrap_or_default()
            ),
        };
        lock(&self.seats).iter().map(of).collect::<Vec<_>>().join("; ")
    }
}

/// The value that all nodes have, by what must be equal of it.
fn all_equal<E: PartialEq + std::fmt::Debug, T>(found: Vec<(NodeId, E, T)>) -> Result<T, TestError> {
    let is_equal = found.iter().all(|(_, seen, _)| Some(seen) == found.first().map(|(_, first, _)| first));
    if !is_equal {
        let found: Vec<_> = found.iter().map(|(node, seen, _)| format!("node {node}: {seen:?}")).collect();
        return Err(TestError::Differ { found: found.join("; ") });
    }
    found.into_iter().next().map(|(_, _, value)| value).ok_or(TestError::Differ { found: "no node is running".into() })
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Cluster with seed {}: {}", self.seed(), self.situation())
    }
}
