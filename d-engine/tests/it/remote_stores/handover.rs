//! A leader whose store hangs hands over, but only to a voter whose store works.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine::app::{App, Context, Handle, Table, View};
use d_engine::testing::Cluster;
use d_engine::{Node, NodeConfig};

use super::server::{Fault, Server};
use crate::support::{eventually, make_leader, stable_leader, until};

struct Counter;

const COUNT: Table<(), u64> = Table::new("count");

impl App for Counter {
    const NAME: &str = "counter";
    type Command = ();
    type Output = ();
    type Error = ();
    type Query = ();
    type Answer = u64;
    type Event = ();

    fn apply(cx: &mut Context<'_, Self>, (): ()) -> Result<(), ()> {
        let count = Self::query(cx, ());
        cx.put(COUNT, &(), &(count + 1));
        Ok(())
    }

    fn query(view: &View<'_>, (): ()) -> u64 {
        view.get(COUNT, &()).unwrap_or(0)
    }
}

/// Starts three nodes with a server each. Node 1 leads.
async fn start(tune: fn(NodeConfig) -> NodeConfig) -> (Cluster, Node, [Arc<Server>; 3]) {
    let servers = [true; 3].map(Server::new);
    let shared = servers.clone();
    let configure = move |config: NodeConfig| shared[config.node.id as usize - 1].configure(tune(config));
    let cluster = Cluster::builder(3).app::<Counter>().configure(configure).start().await.unwrap();
    let leader = cluster.node(1).unwrap();
    make_leader(&leader, 1).await;
    let app = Handle::<Counter>::new(&leader);
    eventually(|| app.call(())).await.unwrap();
    cluster.wait_until_caught_up().await.unwrap();
    (cluster, leader, servers)
}

#[derive(Debug, Clone, Copy)]
enum Request {
    Put,
    /// It hangs before it is appended to the log.
    Command,
    Read,
}

/// Returns how long the cluster takes to recover from a hang of the leader's store, while it receives only this kind of request.
async fn outage(request: Request) -> Duration {
    let (cluster, leader, servers) =
        start(|config| config.election_timeout_ms(500, 1_000).request_timeout_ms(5_000)).await;
    let app = Handle::<Counter>::new(&cluster.node(2).unwrap());
    servers[0].inject(Fault::HangData, 0);
    let since = Instant::now();
    match request {
        Request::Put => drop(eventually(|| leader.put("k", "v")).await),
        Request::Command => eventually(|| app.call(())).await.unwrap(),
        Request::Read => drop(leader.get("k").await.unwrap_err()),
    }
    until("another node leads", || leader.status().leader.is_some_and(|node| node != 1)).await;
    let outage = since.elapsed();
    assert!(servers[0].state().hanging > 0);
    servers[0].heal();
    cluster.digests_agree().await.unwrap();
    outage
}

#[tokio::test]
async fn a_leader_whose_store_hangs_hands_over() {
    tokio::join!(outage(Request::Put), outage(Request::Command), outage(Request::Read));
}

#[tokio::test]
#[ignore = "asserts a speed"]
async fn performance_requests_resume_within_10_s_after_the_leaders_store_hangs() {
    for request in [Request::Put, Request::Command, Request::Read] {
        let outage = outage(request).await;
        println!("{request:?}: {outage:?}");
        assert!(outage < Duration::from_secs(10));
    }
}

#[tokio::test]
async fn nobody_hands_over_while_all_stores_hang() {
    let (cluster, leader, servers) = start(|config| stable_leader(config).request_timeout_ms(2_000)).await;
    servers.iter().for_each(|server| server.inject(Fault::HangData, 0));
    leader.put("k", "v").await.unwrap_err();
    until("all have stalled", || cluster.nodes().iter().all(|node| node.status().failure.is_some())).await;
    leader.put("k", "v").await.unwrap_err();
    assert!(leader.cluster_view().await.summary().is_err());
    servers.iter().for_each(|server| server.heal());
    eventually(|| leader.put("k", "v")).await;
    let events: Vec<_> = cluster.nodes().iter().flat_map(|node| node.report().events).collect();
    assert!(!events.iter().any(|event| event.text.contains("handed over")), "{events:?}");
}
