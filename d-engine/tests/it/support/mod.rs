//! Shared helpers for single nodes, nodes over real sockets, and waiting. For in-process clusters, see
//! `d_engine::testing::Cluster`.

#![allow(dead_code, unreachable_pub, reason = "every test program uses its own part")]

pub mod adder;
pub mod counter;
pub mod faulty;
#[path = "../../../../d-engine-kv/tests/it/support/hooked.rs"]
pub mod hooked;
pub mod rows;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine::cluster::MembershipError;
use d_engine::key_value::Reason;
use d_engine::mem::{MemKvStore, MemStorageEngine};
use d_engine::storage::{KvStore as _, WriteBatch};
use d_engine::{Client, ClientError, ClientOptions, KvStateMachine, Node, NodeBuilder, NodeConfig};
use tokio::time::{sleep, timeout};

/// Deadline of everything that a test waits for.
pub const WITHIN: Duration = Duration::from_secs(60);

/// Shows the log of the nodes if the test fails.
pub fn show_log() {
    let _ = tracing_subscriber::fmt().with_env_filter("d_engine=info").with_test_writer().try_init();
}

/// Election timeouts that outlast a slow fsync on a busy machine, for tests that rely on the leader staying the same.
pub fn stable_leader(config: NodeConfig) -> NodeConfig {
    config.election_timeout_ms(1_500, 2_500)
}

/// A node that runs until it is shut down or dropped.
pub fn builder(config: NodeConfig) -> NodeBuilder {
    show_log();
    Node::builder(config)
}

/// Appends `suffix` to the value of the key `key`, behind the state machine's back.
pub fn alter(store: &MemKvStore, suffix: &str) {
    let mut batch = WriteBatch::new();
    batch.put(&b"\x01key"[..], [&store.get(b"\x01key").unwrap().unwrap()[..], suffix.as_bytes()].concat());
    store.write(batch).unwrap();
}

/// Memory storage and the key-value machine.
pub fn in_memory(node: NodeBuilder) -> NodeBuilder {
    node.storage_engine(Arc::new(MemStorageEngine::new()))
        .state_machine(Arc::new(KvStateMachine::new(MemKvStore::new()).unwrap()))
}

/// Starts a node and waits until it serves.
pub async fn ready(node: NodeBuilder) -> Node {
    let node = node.start().await.unwrap();
    node.wait_ready(WITHIN).await.unwrap();
    node
}

/// A cluster of one in memory, which also listens for clients.
pub async fn alone_in_memory() -> Node {
    ready(in_memory(builder(NodeConfig::for_dir("unused").listen("127.0.0.1:0")))).await
}

/// A client of a cluster of one.
pub fn client_of(node: &Node) -> Client {
    let address = node.status().members[0].address.clone();
    Client::with_options([address], ClientOptions::default().timeout(WITHIN)).unwrap()
}

/// Address of a node that is joined with others by a `LocalRouter`.
pub fn in_process(id: u64) -> String {
    format!("in-process:{id}")
}

/// One of three founders that are joined by a `LocalRouter`.
pub fn founder_in_process(id: u64, directory: impl Into<PathBuf>) -> NodeConfig {
    NodeConfig::new(id, directory)
        .peers((1..=3).map(|node| (node, in_process(node))))
        .advertise(in_process(id))
        .allow_unsafe_voters(true)
}

/// Addresses and directories of nodes on files that are joined by real sockets.
pub struct OverTcp {
    directory: tempfile::TempDir,
    pub addresses: Vec<String>,
    /// Whether node 1 has yet to be configured.
    is_new: AtomicBool,
}

impl OverTcp {
    /// No other test is given these addresses, even while a node is down.
    pub fn new(count: usize) -> Self {
        let ports = d_engine_harness::processes::free_ports(count).unwrap();
        let addresses = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        Self { directory: tempfile::tempdir().unwrap(), addresses, is_new: AtomicBool::new(true) }
    }

    pub fn address(&self, id: u64) -> &str {
        &self.addresses[id as usize - 1]
    }

    pub fn directory(&self, id: u64) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    /// The first configuration of node 1 sets `cluster.new`, so that the bootstrap does not wait for calls from an earlier cluster.
    /// Do not reuse that one after emptying the node.
    pub fn config(&self, id: u64) -> NodeConfig {
        let mut config = NodeConfig::new(id, self.directory(id)).listen(self.address(id));
        config.cluster.new = id == 1 && self.is_new.swap(false, Ordering::Relaxed);
        stable_leader(config)
    }

    /// The same as one of the founders.
    pub fn founder(&self, id: u64) -> NodeConfig {
        self.config(id).peers((1..).zip(self.addresses.iter().cloned()))
    }

    /// Starts all founders and waits until they serve.
    pub async fn start(&self) -> Vec<Node> {
        let mut nodes = Vec::new();
        for id in (1..).take(self.addresses.len()) {
            nodes.push(builder(self.founder(id)).start().await.unwrap());
        }
        for node in &nodes {
            node.wait_ready(WITHIN).await.unwrap();
        }
        nodes
    }
}

/// Copies a data directory as a snapshot of its volume does, so that nothing shows it to be a copy.
pub fn clone_volume(from: &std::path::Path, to: &std::path::Path) {
    d_engine_core::directory::copy_dir(from, to).unwrap();
    d_engine::internal::trust_copy(to).unwrap();
}

pub async fn shut_down(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

pub async fn until(what: &str, done: impl Fn() -> bool) {
    let waiting = async {
        while !done() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(WITHIN, waiting).await.unwrap_or_else(|_| panic!("in time: {what}"));
}

/// Waits until `at` knows node `id` as a voter.
pub async fn until_voter(at: &Node, id: u64) {
    let is_voter = || at.status().members.iter().any(|member| member.node == id && member.is_voter());
    until("the node votes", is_voter).await;
}

/// Waits until `node` knows its own data directory as a voter.
pub async fn until_it_votes(node: &Node) {
    let votes = || {
        let status = node.status();
        status.members.iter().any(|member| member.incarnation == status.incarnation && member.is_voter())
    };
    until("the node's data directory votes", votes).await;
}

/// Repeats a call until it is answered. During an election it may be `Unknown` or `Unavailable`.
pub async fn eventually<T, F: Future<Output = Result<T, ClientError>>>(mut call: impl FnMut() -> F) -> T {
    let answered = async {
        loop {
            match call().await {
                Ok(answer) => return answer,
                Err(ClientError::Rejected { why }) => panic!("{why}"),
                Err(_) => sleep(Duration::from_millis(1)).await,
            }
        }
    };
    timeout(WITHIN, answered).await.expect("an answer in time")
}

/// Transfers leadership to node `to`. A leader abandons a transfer that takes too long, as it may on a busy machine.
pub async fn make_leader(via: &Node, to: u64) {
    let transfer = || async {
        match via.transfer_leadership(to).await {
            Err(ClientError::Rejected { why: Reason::Membership(MembershipError::NotTransferred { .. }) }) => {
                Err(ClientError::Busy)
            }
            other => other,
        }
    };
    eventually(transfer).await;
}

/// Writes and makes snapshots until the log is purged beyond `index`: replicas that were heard a moment ago hold it back.
pub async fn purge_beyond(leader: &Node, index: u64) {
    let purging = async {
        while leader.status().purged <= index {
            eventually(|| leader.put("any", "more")).await;
            leader.snapshot().await.unwrap();
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(WITHIN, purging).await.expect("the log is purged in time");
}

/// Nodes that have applied the same entries have the same state.
pub async fn digests_are_equal(nodes: impl IntoIterator<Item = &Node>) {
    let mut digests = Vec::new();
    for node in nodes {
        eventually(|| node.get("any")).await;
        digests.push(node.digest().await.unwrap().digest);
    }
    assert!(digests.iter().all(|digest| *digest == digests[0]), "equal logs give equal states");
}
