//! State machines with commands of their own, or that understand only half of the key-value ones.

use std::sync::Arc;

use bytes::Bytes;
use d_engine::mem::MemStorageEngine;
use d_engine::{ClientError, Error, KvAnswer, Node, NodeConfig, Reason, StateMachine};

use crate::support::adder::Adder;
use crate::support::{builder, client_of, ready};

async fn node(answer: fn() -> Result<Bytes, Error>) -> (Node, Arc<Adder>) {
    let machine = Arc::new(Adder::answering(answer));
    let node = builder(NodeConfig::for_dir("unused").listen("127.0.0.1:0"))
        .storage_engine(Arc::new(MemStorageEngine::new()))
        .state_machine(Arc::clone(&machine));
    (ready(node).await, machine)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_rejects_key_value_queries_gets_its_own_commands() {
    let answers: [fn() -> Result<Bytes, Error>; 4] = [
        || Err(Error::corrupt("a query of an unknown kind")),
        || Err(Error::backend("no such query")),
        || Err(Error::unsupported("queries")),
        || Ok(Bytes::from_static(b"what?")),
    ];
    for answer in answers {
        let (node, machine) = node(answer).await;
        for sum in ["1", "2"] {
            assert_eq!(node.propose("1").await.unwrap().response, sum);
        }
        assert_eq!(machine.len(), 2);
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_with_other_commands_never_gets_key_value_commands() {
    let (node, machine) = node(|| Err(Error::corrupt("a query of an unknown kind"))).await;
    let client = client_of(&node);
    for refused in [node.put("k", "v").await, client.put("k", "v").await] {
        assert!(matches!(refused, Err(ClientError::Rejected { why: Reason::Unsupported { .. } })), "{refused:?}");
    }
    client.propose("1".into()).await.unwrap();
    assert_eq!(machine.len(), 1);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_was_applied_is_never_reported_as_rejected() {
    // It answers queries like the built-in machine, but not commands.
    let (node, machine) = node(|| Ok(KvAnswer::Get { record: None, revision: 0 }.encode())).await;
    assert_eq!(node.put("k", "v").await, Err(ClientError::Unknown));
    assert_eq!(node.delete("k").await, Err(ClientError::Unknown));
    assert_eq!(node.cas("k", None, None).await, Err(ClientError::Unknown));
    assert_eq!(machine.len(), 3);
    node.shutdown().await.unwrap();
}
