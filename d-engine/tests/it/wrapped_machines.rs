//! Access control on nodes whose state machine wraps the built-in one.
#![cfg(feature = "server")]

use std::path::PathBuf;
use std::sync::Arc;

use d_engine::access::AccessToken;
use d_engine::key_value::{Reason, Watch};
use d_engine::state_machine::{
    ApplyResult, Bytes, Entry, KvStateMachine, LogId, Result, SnapshotChecksum, SnapshotMetadata, StateMachine,
    async_trait,
};
use d_engine::{Client, ClientError, ClientOptions, Node, NodeConfig};
use d_engine_mem::MemKvStore;

use crate::support::{OverTcp, WITHIN, client_of, eventually, shut_down};

/// Implements the required methods, and the given ones.
macro_rules! wrapper {
    ($name:ident { $($methods:tt)* }) => {
        struct $name(KvStateMachine);

        #[async_trait]
        impl StateMachine for $name {
            async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>> {
                self.0.apply(chunk).await
            }
            fn last_applied(&self) -> LogId {
                self.0.last_applied()
            }
            async fn generate_snapshot_data(&self, dir: PathBuf, at: LogId) -> Result<SnapshotChecksum> {
                self.0.generate_snapshot_data(dir, at).await
            }
            async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
                self.0.apply_snapshot_from_file(metadata, path).await
            }
            $($methods)*
        }
    };
}

wrapper!(Declared {
    fn wrapped(&self) -> Option<&dyn StateMachine> {
        Some(&self.0)
    }
});

wrapper!(Forgetful {
    fn read_at(&self, query: Bytes) -> Result<(Bytes, LogId)> {
        self.0.read_at(query)
    }
});

fn built_in() -> KvStateMachine {
    KvStateMachine::new(MemKvStore::new()).unwrap()
}

async fn start(config: NodeConfig, machine: impl StateMachine) -> Node {
    Node::builder(config).state_machine(Arc::new(machine)).start().await.unwrap()
}

fn client_at(address: &str) -> Client {
    Client::with_options([address], ClientOptions::default().timeout(WITHIN)).unwrap()
}

#[track_caller]
fn assert_denied<T: std::fmt::Debug>(result: Result<T, ClientError>) {
    assert!(matches!(result, Err(ClientError::Rejected { why: Reason::Access(_) })), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrapper_with_only_the_required_methods_and_wrapped_keeps_access_control_on() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(NodeConfig::for_dir(dir.path()).listen("127.0.0.1:0"), Declared(built_in())).await;
    let admin = AccessToken::generate("admin").unwrap();
    eventually(|| node.access_on(&admin)).await;

    let stranger = client_of(&node);
    assert_denied(stranger.put("key", "value").await);
    assert_denied(stranger.get("key").await);
    let client = stranger.with_token(admin);
    client.watch(Watch::all()).await.unwrap();
    client.put("key", "value").await.unwrap();
    assert_eq!(client.get("key").await.unwrap().value.unwrap(), "value");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrapper_that_hides_the_users_serves_clients_but_cannot_turn_access_control_on() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(NodeConfig::for_dir(dir.path()).listen("127.0.0.1:0"), Forgetful(built_in())).await;
    eventually(|| node.put("key", "old")).await;
    let refused = node.access_on(&AccessToken::generate("admin").unwrap()).await;
    assert!(matches!(refused, Err(ClientError::Rejected { why: Reason::Unsupported { .. } })), "{refused:?}");

    let client = client_of(&node);
    client.put("key", "value").await.unwrap();
    assert_eq!(client.get("key").await.unwrap().value.unwrap(), "value");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrapper_that_hides_the_users_rejects_clients_while_another_member_has_access_control_on() {
    let cluster = OverTcp::new(2);
    let (first, second) =
        tokio::join!(start(cluster.founder(1), built_in()), start(cluster.founder(2), Forgetful(built_in())));
    let admin = AccessToken::generate("admin").unwrap();
    eventually(|| first.access_on(&admin)).await;
    eventually(|| second.get("key")).await;
    let stranger = client_at(cluster.address(2));
    assert_denied(stranger.get_local("key").await);
    assert_denied(stranger.put("key", "value").await);

    eventually(|| first.access_off()).await;
    eventually(|| second.get("key")).await;
    stranger.get_local("key").await.unwrap();
    shut_down([first, second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrapper_that_hides_the_users_rejects_clients_after_a_restart_with_access_control_on() {
    let cluster = OverTcp::new(1);
    let node = Node::builder(cluster.config(1)).start().await.unwrap();
    let admin = AccessToken::generate("admin").unwrap();
    eventually(|| node.access_on(&admin)).await;
    node.shutdown().await.unwrap();

    // The first state machine loads the settings from its store, and the second replays the log.
    let stored = d_engine::file::FileKvStore::open(cluster.directory(1).join("kv")).unwrap();
    for machine in [KvStateMachine::new(stored).unwrap(), built_in()] {
        let node = start(cluster.config(1), Forgetful(machine)).await;
        assert_denied(client_at(cluster.address(1)).put("key", "value").await);
        assert_eq!(eventually(|| node.get("key")).await.value, None);
        node.shutdown().await.unwrap();
    }
}
