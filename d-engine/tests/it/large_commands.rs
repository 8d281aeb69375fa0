//! Commands of up to `limits.max_command_bytes` pass through every protocol and log, also on members with a lower limit.

use d_engine::config::Engine;
use d_engine::key_value::Reason;
use d_engine::state_machine::{InMemory, InMemoryState, Result};
use d_engine::{Bytes, ClientError, Node, NodeBuilder, NodeConfig};

use crate::support::{OverTcp, WITHIN, builder, client_of, eventually, make_leader, ready, shut_down, until};

const MAX: usize = 16 << 20;
const DEFAULT: usize = (2 << 20) + (64 << 10) + 64;

/// Responds with the length and the last byte of the latest command.
#[derive(Default)]
struct Latest(Bytes);

impl InMemoryState for Latest {
    const MACHINE_NAME: &'static str = "latest";

    fn apply(&mut self, command: &[u8]) -> Bytes {
        self.0 = summary(command);
        self.0.clone()
    }

    fn query(&self, _: &[u8]) -> Bytes {
        self.0.clone()
    }

    fn save(&self) -> Vec<u8> {
        self.0.to_vec()
    }

    fn restore(saved: &[u8]) -> Result<Self> {
        Ok(Self(Bytes::copy_from_slice(saved)))
    }
}

fn summary(command: &[u8]) -> Bytes {
    format!("{} {:?}", command.len(), command.last()).into()
}

fn command(len: usize, byte: u8) -> Bytes {
    vec![byte; len].into()
}

fn node(config: NodeConfig, limit: Option<usize>) -> NodeBuilder {
    let mut config = config.request_timeout_ms(WITHIN.as_millis() as u64);
    config.limits.max_command_bytes = limit;
    // Followers and readers must get the entries from the log's files.
    config.storage.tail_bytes = 1 << 20;
    config.snapshot.bytes = 1 << 30;
    builder(config).state_machine(std::sync::Arc::new(InMemory::new(Latest::default())))
}

async fn assert_too_large(node: &Node, len: usize, limit: usize) {
    let why = Reason::TooLarge { len: len as u64, limit: limit as u64 };
    assert_eq!(node.propose(command(len, 0)).await.unwrap_err(), ClientError::Rejected { why });
}

#[tokio::test(flavor = "multi_thread")]
async fn every_log_stores_the_largest_command() {
    let mut backends: Vec<fn(NodeConfig) -> NodeBuilder> = vec![
        |config| node(config, Some(MAX)),
        |config| node(config, Some(MAX)).backend::<d_engine_redb::Redb>(),
        |config| node(config.engine(Engine::Sled), Some(MAX)),
    ];
    if cfg!(feature = "rocksdb") {
        backends.push(|config| node(config.engine(Engine::Rocksdb), Some(MAX)));
    }
    let largest = command(MAX, 1);
    for backend in backends {
        let dir = tempfile::tempdir().unwrap();
        let first = ready(backend(NodeConfig::for_dir(dir.path()))).await;
        let at = first.propose(largest.clone()).await.unwrap().at;
        assert_too_large(&first, MAX + 1, MAX).await;
        first.shutdown().await.unwrap();

        let second = ready(backend(NodeConfig::for_dir(dir.path()))).await;
        assert_eq!(second.read("").await.unwrap().response, summary(&largest));
        let entries = second.committed(at.index).unwrap().next(4096).await.unwrap().unwrap();
        assert!(entries[0].data == largest);
        second.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn both_protocols_carry_the_largest_command() {
    let config = NodeConfig::for_dir("unused").engine(Engine::Mem).listen("127.0.0.1:0");
    let node = ready(node(config, Some(MAX))).await;
    for (client, byte) in [(client_of(&node), 1), (client_of(&node).grpc_only(), 2)] {
        let largest = command(MAX, byte);
        assert_eq!(client.propose(largest.clone()).await.unwrap().response, summary(&largest));
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_lower_limit_replicates_what_it_would_reject() {
    let cluster = OverTcp::new(3);
    let start = async |id, limit| {
        let mut config = cluster.founder(id);
        if id == 3 {
            // As on a machine with little memory.
            config.raft.max_unapplied_bytes = 4 << 20;
            config.limits.max_inflight_bytes = 4 << 20;
        }
        node(config, limit).start().await.unwrap()
    };
    let (one, two, three) = tokio::join!(start(1, Some(MAX)), start(2, Some(MAX)), start(3, None));
    three.wait_ready(WITHIN).await.unwrap();
    make_leader(&one, 1).await;
    assert_too_large(&three, DEFAULT + 1, DEFAULT).await;
    let differs = async || {
        let notes = one.cluster_view().await.notes();
        notes.iter().any(|note| note.text.contains("limits.max_command_bytes")).then_some(()).ok_or(ClientError::Busy)
    };
    eventually(differs).await;
    three.shutdown().await.unwrap();

    let largest = command(MAX, 1);
    let forwarded = eventually(|| two.propose(largest.clone())).await;
    let three = start(3, None).await;
    until("the member has caught up", || three.status().applied >= forwarded.at.index).await;
    assert_eq!(three.read_local("").await.unwrap().response, summary(&largest));

    make_leader(&one, 3).await;
    until("node 2 knows the leader", || two.status().leader == Some(3)).await;
    assert_too_large(&two, DEFAULT + 1, DEFAULT).await;
    eventually(|| two.propose("small")).await;
    shut_down([one, two, three]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_can_be_lowered() {
    let node = ready(node(NodeConfig::for_dir("unused").engine(Engine::Mem), Some(64 << 10))).await;
    node.propose(command(64 << 10, 1)).await.unwrap();
    assert_too_large(&node, (64 << 10) + 1, 64 << 10).await;
    node.shutdown().await.unwrap();
}
