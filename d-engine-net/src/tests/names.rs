//! Clients and peers fail over between the addresses of one host name.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::clock::{HANG_GUARD, steadily, within};
use super::fake::{FakeServer, hello};
use crate::api::{ClientError, SnapshotAnswer, Watch};
use crate::client::{Client, ClientOptions};
use crate::peers::{PeerEvent, Peers};
use crate::sync::lock;
use crate::wire::names::Names;

/// The time in which a client must reach a healthy address.
const FAILOVER_MAX: Duration = Duration::from_secs(3);

/// The name `members`, which resolves to 127.0.0.1, 127.0.0.2 and 127.0.0.3.
struct Members {
    names: &'static Names,
    port: u16,
}

impl Members {
    fn new() -> Self {
        let names = Names::new(|_| Ok((1..=3).map(|host| [127, 0, 0, host].into()).collect()));
        Self { names: Box::leak(Box::new(names)), port: d_engine_harness::processes::free_ports(1).unwrap()[0] }
    }

    fn address(&self) -> String {
        format!("members:{}", self.port)
    }

    /// The kernel accepts connections for a frozen process, and nothing responds.
    async fn frozen(&self, host: u64) -> TcpListener {
        TcpListener::bind(format!("127.0.0.{host}:{}", self.port)).await.unwrap()
    }

    async fn node(&self, host: u64) -> FakeServer {
        FakeServer::start_at(&format!("127.0.0.{host}:{}", self.port), hello(host), Arc::new(|_| {})).await
    }

    fn client(&self, options: ClientOptions) -> Client {
        Client::with_options([self.address()], options).unwrap().resolving(self.names)
    }
}

#[tokio::test]
async fn a_write_passes_frozen_addresses() {
    let members = Members::new();
    let (_first, _second, _healthy) = (members.frozen(1).await, members.frozen(2).await, members.node(3).await);
    let client = members.client(ClientOptions::default().without_session());
    within(FAILOVER_MAX, client.grpc_only().put("k", "v")).await.unwrap();
    let fresh = Members { names: Members::new().names, ..members };
    within(FAILOVER_MAX, fresh.client(ClientOptions::default().without_session()).put("k", "v")).await.unwrap();
}

#[tokio::test]
async fn watches_and_downloads_pass_a_frozen_address() {
    let members = Members::new();
    let (_first, healthy) = (members.frozen(1).await, members.node(2).await);
    *lock(&healthy.node.snapshot) = Some(b"abcdef".to_vec());
    let client = members.client(ClientOptions::default());
    within(FAILOVER_MAX, client.watch(Watch::key("k"))).await.unwrap();
    within(FAILOVER_MAX, client.download_snapshot(true)).await.unwrap();
}

#[tokio::test]
async fn a_client_leaves_an_address_that_refuses_although_it_has_requests_in_flight() {
    for refusal in [ClientError::unavailable("this node was removed"), ClientError::NotLeader { leader: None }] {
        let members = Members::new();
        let (removed, healthy) = (members.node(1).await, members.node(2).await);
        let client = members.client(ClientOptions::default().timeout(HANG_GUARD).without_session());
        *lock(&removed.node.silent) = true;
        let waiting = client.clone();
        let waiting = tokio::spawn(async move { waiting.put("k", "v").await });
        steadily(removed.node.proposed(1)).await;
        *lock(&removed.node.silent) = false;
        removed.node.fail_with(refusal);
        within(FAILOVER_MAX, client.put("k", "v")).await.unwrap();
        assert_eq!(healthy.node.proposals.load(Ordering::Relaxed), 1);
        assert!(!waiting.is_finished(), "the request in flight was abandoned");
    }
}

#[tokio::test]
async fn a_session_leaves_an_address_that_stops_responding() {
    let members = Members::new();
    let (first, second) = (members.node(1).await, members.node(2).await);
    let client = members.client(ClientOptions::default());
    steadily(client.put("k", "v")).await.unwrap();
    *lock(&first.node.silent) = true;
    within(FAILOVER_MAX, client.put("k", "w")).await.unwrap();
    assert_eq!(second.node.proposals.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_peer_and_its_snapshots_pass_the_node_itself_and_a_frozen_address() {
    let members = Members::new();
    let (_itself, _frozen, wanted) = (members.node(1).await, members.frozen(2).await, members.node(3).await);
    *lock(&wanted.node.snapshot) = Some(Vec::new());
    let (sink, mut events) = mpsc::unbounded_channel();
    let peers = Peers::start_with(hello(1), Arc::new(move |event| drop(sink.send(event))), members.names, None);
    peers.set_addresses(vec![(3, members.address())]);
    within(FAILOVER_MAX, async { while !matches!(events.recv().await, Some(PeerEvent::Connected { .. })) {} }).await;
    assert_eq!(peers.reached(3), Some((members.address(), wanted.address.parse().unwrap())));
    // A client in the same process may prefer another address.
    members.names.served(&members.address(), ([127, 0, 0, 1], members.port).into());
    let answer = steadily(peers.offer_snapshot(3, super::snapshots::offer())).await;
    assert!(matches!(answer, Ok(SnapshotAnswer::Accepted(_))));
    peers.shutdown().await;
}
