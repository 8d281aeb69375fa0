//! A node in the application's process: the ways to start it, the calls of its handle, the errors that are matched.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::sync::Arc;
use std::time::Duration;

use d_engine::file::{FileKvStore, FileStorageEngine};
use d_engine::mem::{MemKvStore, MemStorageEngine};
use d_engine::{
    BootClock, ClientError, KvCommand, KvQuery, KvStateMachine, NodeBuilder, NodeConfig, ReadMode, Reason,
    StartupError, StorageEngine,
};
use tokio::sync::watch;

const WITHIN: Duration = Duration::from_secs(30);

/// What tells a node to stop, if nobody ever does.
fn never() -> watch::Receiver<()> {
    watch::channel(()).1
}

#[tokio::test(flavor = "multi_thread")]
async fn every_way_to_start_a_node_finds_what_the_others_wrote() {
    let dir = tempfile::tempdir().unwrap();
    let node = d_engine::start(dir.path()).await.unwrap();
    node.put("greeting", "hello").await.unwrap();
    assert!(matches!(d_engine::start(dir.path()).await, Err(StartupError::Locked { .. })));
    node.shutdown().await.unwrap();
    drop(node);

    let (stop, shutdown) = watch::channel(());
    let builder = d_engine::open(NodeConfig::for_dir(dir.path()), shutdown).await.unwrap();
    let node = builder.start().await.unwrap();
    node.wait_ready(WITHIN).await.unwrap();
    assert_eq!(node.get("greeting").await.unwrap().value.as_deref(), Some(&b"hello"[..]));
    stop.send(()).unwrap();
    node.shutdown().await.unwrap();
    assert!(matches!(node.put("greeting", "late").await, Err(ClientError::ShuttingDown)));
    drop(node);

    let engine = FileStorageEngine::open(dir.path().join("log")).unwrap();
    let machine = KvStateMachine::new(FileKvStore::open(dir.path().join("kv")).unwrap()).unwrap();
    let node = NodeBuilder::new(NodeConfig::new(1, dir.path()), never())
        .storage_parts(engine.log_store(), engine.meta_store())
        .state_machine(Arc::new(machine))
        .clock(Arc::new(BootClock))
        .build()
        .unwrap()
        .start()
        .await
        .unwrap();
    node.wait_ready(WITHIN).await.unwrap();
    assert_eq!(node.read_key("greeting").await.unwrap().as_deref(), Some(&b"hello"[..]));
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_and_queries_go_through_the_handle() {
    let dir = tempfile::tempdir().unwrap();
    let node = d_engine::start(dir.path()).await.unwrap();
    let leadership = *node.watch_leadership().borrow();
    assert_eq!((node.id(), node.is_leader(), leadership.leader), (1, true, Some(1)));

    let written = node.propose(KvCommand::Put { key: "k".into(), value: "v".into() }.encode()).await.unwrap();
    let query = KvQuery::Get { key: "k".into() }.encode();
    let answer = node.read(query.clone()).await.unwrap();
    assert!(answer.at.index >= written.at.index);
    assert_eq!(node.read_local(query.clone()).await.unwrap().response, answer.response);
    assert_eq!(node.read_in_mode(query, ReadMode::Lease).await.unwrap().response, answer.response);
    assert_eq!(node.read_key_in_mode("k", ReadMode::Local).await.unwrap().unwrap(), "v");

    let made = node.snapshot().await.unwrap();
    let status = node.status();
    assert_eq!((status.role.as_str(), status.leader, status.snapshot), ("leader", Some(1), Some(made.index)));
    assert_eq!((status.members.len(), status.members[0].kind.as_str()), (1, "voter"));
    assert!(status.failure.is_none() && status.commit <= status.last);

    let empty = node.put("", "v").await.unwrap_err();
    assert!(matches!(empty, ClientError::Rejected { why: Reason::EmptyKey }), "{empty}");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_start_says_why_in_a_variant() {
    let volatile = |config| {
        NodeBuilder::new(config, never())
            .storage_engine(Arc::new(MemStorageEngine::new()))
            .state_machine(Arc::new(KvStateMachine::new(MemKvStore::new()).unwrap()))
    };
    let nothing = NodeBuilder::new(NodeConfig::for_dir("unused"), never()).build().err().unwrap();
    assert!(matches!(nothing, StartupError::MissingPart { method: "storage_engine", .. }), "{nothing}");
    let contradiction = volatile(NodeConfig::for_dir("unused").election_timeout_ms(2, 1)).build().err().unwrap();
    assert!(matches!(contradiction, StartupError::Config(_)), "{contradiction}");
    let peers = NodeConfig::new(1, "unused").listen("127.0.0.1:1").peers([(1, "a:1"), (2, "b:2"), (3, "c:3")]);
    let forgetful = volatile(peers).build().err().unwrap();
    assert!(matches!(forgetful, StartupError::UnsafeVoter { members: 3, .. }), "{forgetful}");

    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let config = NodeConfig::for_dir("unused").listen(taken.local_addr().unwrap().to_string());
    let refused = volatile(config).start().await.err().unwrap();
    assert!(matches!(refused, StartupError::Listen { .. }), "{refused}");
}
