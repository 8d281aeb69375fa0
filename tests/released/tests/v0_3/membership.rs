//! Members over real sockets: founded, joined, replaced, moved out, asked through a client.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::path::Path;
use std::time::Duration;

use d_engine::{Client, ClientError, ClientOptions, MembershipError, Node, NodeConfig, Operation, Reason};
use tokio::sync::watch;

const WITHIN: Duration = Duration::from_secs(60);

async fn start(dir: &Path, config: NodeConfig) -> Node {
    let data = dir.join(config.node.id.to_string());
    let config = config.data_dir(data);
    let (_, shutdown) = watch::channel(());
    d_engine::open(config, shutdown).await.unwrap().start().await.unwrap()
}

/// Repeats a call that had no effect or may be repeated, as during an election.
async fn eventually<T, F: Future<Output = Result<T, ClientError>>>(mut call: impl FnMut() -> F) -> T {
    let answered = async {
        loop {
            match call().await {
                Ok(answer) => return answer,
                Err(ClientError::Rejected { why: Reason::Membership(MembershipError::LastVoter { node }) }) => {
                    panic!("node {node} is the last voter")
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    tokio::time::timeout(WITHIN, answered).await.expect("an answer in time")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_founded_grows_changes_its_leader_and_shrinks() {
    let dir = tempfile::tempdir().unwrap();
    let listeners: Vec<_> = (0..3).map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    let addresses: Vec<_> = listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
    drop(listeners);
    let address = |id: u64| addresses[id as usize - 1].as_str();
    let founder = |id| NodeConfig::new(id, "").listen(address(id)).peers([(1, address(1)), (2, address(2))]);
    let nodes = [start(dir.path(), founder(1)).await, start(dir.path(), founder(2)).await];
    nodes[0].wait_ready(WITHIN).await.unwrap();

    let third = start(dir.path(), NodeConfig::new(3, "").listen(address(3)).join(address(1))).await;
    third.wait_ready(WITHIN).await.unwrap();
    let options = ClientOptions::default().timeout(Duration::from_secs(5)).without_session();
    let client = Client::with_options([address(1), address(2)], options).unwrap();
    // A voter already, or in a moment: both calls may be repeated.
    eventually(|| client.operate(Operation::AddLearner { node: 3, address: address(3).into(), promote: true })).await;
    eventually(|| nodes[0].promote(3)).await;
    eventually(|| client.put("k", "v")).await;
    assert_eq!(eventually(|| third.get("k")).await.value.unwrap(), "v");

    while !third.is_leader() {
        eventually(|| nodes[0].transfer_leadership(3)).await;
    }
    eventually(|| third.remove(1)).await;
    eventually(|| third.remove(2)).await;
    let last = third.remove(3).await.unwrap_err();
    assert_eq!(last, ClientError::from(MembershipError::LastVoter { node: 3 }));
    assert_eq!(third.status().members.len(), 1);
    eventually(|| third.put("k", "alone")).await;
    for node in nodes.iter().chain([&third]) {
        node.shutdown().await.unwrap();
    }
}
