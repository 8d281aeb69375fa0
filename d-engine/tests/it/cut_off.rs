//! Clients and watches leave a node that has no leader or receives no changes, and a promotion survives a leader change.

use std::time::Duration;

use d_engine::key_value::{Txn, Watch, Watched, Watcher};
use d_engine::testing::Cluster;
use d_engine::{Client, ClientError, ClientOptions, Node, Operation};
use tokio::time::{sleep, timeout};

use crate::support::{
    OverTcp, WITHIN, builder, eventually, in_process, make_leader, shut_down, stable_leader, until, until_voter,
};

async fn next_key(watcher: &mut Watcher) -> String {
    let event = async {
        loop {
            match watcher.next().await {
                Ok(Watched::Changes { changes, .. }) => return changes[0].key().escape_ascii().to_string(),
                Ok(_) | Err(ClientError::Unavailable { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
    };
    timeout(WITHIN, event).await.unwrap()
}

async fn leader_and_follower(cluster: &Cluster) -> (Node, Node) {
    cluster.wait_until_caught_up().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let follower = cluster.nodes().into_iter().find(|node| node.id() != leader.id()).unwrap();
    (leader, follower)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_leaves_a_node_with_a_stalled_disk_without_a_gap_and_moves_only_once() {
    let cluster = Cluster::start(3).await.unwrap();
    let (leader, follower) = leader_and_follower(&cluster).await;
    let mut watcher = eventually(|| follower.watch(Watch::all())).await;
    cluster.stall_disk(follower.id());
    for key in ["a", "b", "c"] {
        eventually(|| leader.txn(Txn::new().if_absent(key).then_put(key, "v"))).await;
        assert_eq!(next_key(&mut watcher).await, key);
        // Within one process, isolation blocks new watches but not open ones. A node that is cut off checks every 100 ms for watches
        // to cancel, and this one could not move again.
        cluster.isolate(follower.id());
        sleep(Duration::from_millis(250)).await;
    }
    cluster.heal();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_leader_delivers_past_changes_and_then_reports_that_it_is_cut_off() {
    let tcp = OverTcp::new(3);
    let mut nodes = tcp.start().await;
    let client = Client::new([tcp.address(1)]).unwrap();
    eventually(|| client.put("a", "v")).await;
    eventually(|| client.put("unrelated", "v")).await;
    eventually(|| nodes[0].get("a")).await;
    let mut early = eventually(|| client.watch(Watch::key("a"))).await;
    for node in nodes.drain(1..) {
        node.shutdown().await.unwrap();
    }
    let error = timeout(WITHIN, early.next()).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("has no leader"), "{error}");

    let mut late = client.watch(Watch::key("a").since(1)).await.unwrap();
    assert_eq!(next_key(&mut late).await, "a");
    let error = timeout(WITHIN, late.next()).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("has no leader"), "{error}");

    let _second = builder(tcp.founder(2)).start().await.unwrap();
    eventually(|| client.put("a", "w")).await;
    assert_eq!([next_key(&mut early).await, next_key(&mut late).await], ["a", "a"]);
}

/// Starts three nodes, stops them all, and restarts node 1 with a request timeout that no test outlasts.
async fn restarted_alone(tcp: &OverTcp) -> Node {
    let nodes = tcp.start().await;
    eventually(|| nodes[0].put("k", "v")).await;
    shut_down(nodes).await;
    let mut config = tcp.founder(1);
    config.limits.request_timeout_ms = 600_000;
    builder(config).start().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_passes_a_first_endpoint_that_has_had_no_leader_since_its_start() {
    let (tcp, other) = (OverTcp::new(3), OverTcp::new(1));
    let (_serving, _alone) = (other.start().await, restarted_alone(&tcp).await);
    let options = ClientOptions::default().timeout(WITHIN).without_session();
    let client = Client::with_options([tcp.address(1), other.address(1)], options).unwrap();
    client.put("k", "w").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_passes_a_first_endpoint_that_was_just_removed() {
    let (tcp, mut nodes) = (OverTcp::new(3), Vec::new());
    for id in 1..=3 {
        let mut config = tcp.founder(id);
        config.limits.request_timeout_ms = 600_000;
        nodes.push(builder(config).start().await.unwrap());
    }
    make_leader(&nodes[0], 1).await;
    eventually(|| nodes[0].remove(3)).await;
    let options = ClientOptions::default().timeout(WITHIN);
    let client = Client::with_options([tcp.address(3), tcp.address(1)], options.without_session()).unwrap();
    client.put("k", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stays_without_a_leader_refuses_its_clients_but_keeps_embedded_callers_waiting() {
    let tcp = OverTcp::new(3);
    let alone = restarted_alone(&tcp).await;
    let connection = d_engine_net::Connection::new(tcp.address(1));
    let refused = async {
        loop {
            let deadline = tokio::time::Instant::now() + Duration::from_millis(300);
            match connection.operate(Operation::Transfer { to: 2 }, false, deadline).await {
                Err(ClientError::Unavailable { why }) if why.contains("no leader") => return,
                Err(_) => sleep(Duration::from_millis(20)).await,
                Ok(_) => panic!("there is no quorum"),
            }
        }
    };
    timeout(WITHIN, refused).await.unwrap();
    let client = Client::with_options([tcp.address(1)], ClientOptions::default().timeout(WITHIN)).unwrap();
    let second = async { builder(tcp.founder(2)).start().await.unwrap() };
    let (embedded, remote, _second) = tokio::join!(alone.put("a", "v"), client.put("b", "v"), second);
    embedded.unwrap();
    remote.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_error_of_a_node_that_is_told_to_join_itself_does_not_grow() {
    let tcp = OverTcp::new(1);
    let node = builder(tcp.config(1).join(tcp.address(1))).start().await.unwrap();
    let expected = format!(
        "node 1 cannot join the cluster through {}: node 1 at that address does not belong to a cluster yet",
        tcp.address(1)
    );
    until("the node says why it cannot join", || node.status().failure.as_ref() == Some(&expected)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_is_promoted_although_the_leader_that_added_it_is_gone() {
    let cluster = Cluster::builder(3).configure(|mut config| {
        config.raft.max_inflight_messages = 1;
        stable_leader(config)
    });
    let cluster = cluster.start().await.unwrap();
    let id = cluster.add().await.unwrap().id();
    let (founder, successor) = leader_and_follower(&cluster).await;
    let address = in_process(id);
    eventually(|| founder.remove(id)).await;
    // The node still responds, but cannot store the first entry of the next term, so it cannot catch up.
    cluster.stall_disk(id);
    make_leader(&founder, successor.id()).await;
    // The founder forwards the request, but receives the new membership only from the next leader.
    eventually(|| founder.get("k")).await;
    cluster.stall_disk(founder.id());
    eventually(|| successor.put("k", "v")).await;
    eventually(|| founder.operate(Operation::AddLearner { node: id, address: address.clone(), promote: true })).await;
    cluster.kill(successor.id()).await.unwrap();
    assert_eq!(founder.status().members.len(), 3);
    cluster.slow_disk(founder.id(), Duration::ZERO);
    cluster.wait_for_leader().await.unwrap();
    let is_learner = || founder.status().members.iter().any(|member| member.node == id && member.is_learner());
    until("the node is a learner", is_learner).await;
    cluster.heal();
    until_voter(&founder, id).await;
}
