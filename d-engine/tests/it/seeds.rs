//! Nodes that start from one list of addresses, on files and real sockets.

use std::fs;

use d_engine::cluster::{FailureKind, StartError};
use d_engine::config::Engine;
use d_engine::{Node, NodeConfig, Operation, StartupError};
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::support::{OverTcp, WITHIN, builder, eventually, ready, shut_down, until, until_it_votes};

/// The node at place `own`, whose seeds are at the places `seeds`.
fn config(places: &OverTcp, own: u64, seeds: &[u64]) -> NodeConfig {
    let config = NodeConfig::for_dir(places.directory(own)).listen(places.address(own));
    config.seeds(seeds.iter().map(|seed| places.address(*seed))).heartbeat_interval_ms(30).election_timeout_ms(200, 400)
}

async fn start(config: NodeConfig) -> Node {
    let attempts = async {
        loop {
            match builder(config.clone()).start().await {
                Err(StartupError::RepairPending { .. }) => {}
                started => return started.unwrap(),
            }
        }
    };
    timeout(WITHIN, attempts).await.expect("the node starts in time")
}

/// Three nodes that were bootstrapped with `peers`, so that no derived ID is right.
async fn numbered(places: &OverTcp) -> Vec<Node> {
    let peers = [1, 2, 3].map(|id| (id, places.address(id)));
    let nodes = join_all([1, 2, 3].map(|id| start(config(places, id, &[]).id(id).peers(peers).new_cluster()))).await;
    eventually(|| nodes[0].put("k", "v")).await;
    join_all(nodes.iter().map(votes_with_the_data)).await;
    nodes
}

async fn votes_with_the_data(node: &Node) {
    until_it_votes(node).await;
    assert_eq!(eventually(|| node.get("k")).await.value.unwrap(), "v");
}

async fn reports(node: &Node, text: &str) {
    until(text, || node.status().failure.is_some_and(|why| why.contains(text))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_bootstrap_and_two_more_join_at_once_while_a_seed_is_down() {
    let places = OverTcp::new(5);
    let lists = [(1, [1, 2, 3]), (2, [3, 2, 1]), (3, [2, 3, 1])];
    let mut nodes = join_all(lists.map(|(own, seeds)| ready(builder(config(&places, own, &seeds))))).await;
    eventually(|| nodes[0].put("k", "v")).await;
    shut_down(nodes.pop()).await;
    let (unlisted, listed) = (config(&places, 4, &[1, 2, 3]), config(&places, 5, &[1, 2, 3, 4, 5]));
    nodes.extend(join_all([builder(unlisted), builder(listed)].map(ready)).await);
    join_all(nodes.iter().map(votes_with_the_data)).await;
    assert!(nodes.iter().all(|node| (100_000..1_000_000).contains(&node.id())));
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_keep_their_ids_when_they_switch_to_seeds_and_all_addresses_change() {
    let places = OverTcp::new(6);
    shut_down(numbered(&places).await).await;
    let error = builder(config(&places, 1, &[1, 2, 3]).id(2)).start().await.unwrap_err();
    assert!(matches!(error, StartupError::Directory(StartError::OtherNode { found: 1, expected: 2 })), "{error}");
    for seeds in [[2, 3, 1], [4, 5, 6]] {
        let moved = (1..).zip(seeds).map(|(id, at)| start(config(&places, at, &seeds).data_dir(places.directory(id))));
        let nodes = join_all(moved).await;
        assert_eq!(nodes.iter().map(Node::id).collect::<Vec<_>>(), [1, 2, 3]);
        join_all(nodes.iter().map(votes_with_the_data)).await;
        shut_down(nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_joined_finds_the_leader_after_all_addresses_change() {
    let places = OverTcp::new(8);
    for shift in [0, 4] {
        let at = |id| config(&places, id + shift, &[]).data_dir(places.directory(id)).id(id);
        let peers = [1, 2, 3].map(|id| (id, places.address(id + shift)));
        let mut nodes = join_all([1, 2, 3].map(|id| start(at(id).peers(peers)))).await;
        eventually(|| nodes[0].put("k", "v")).await;
        let follower = nodes.iter().find(|node| !node.is_leader()).unwrap().id();
        nodes.push(start(at(4).join(places.address(follower + shift))).await);
        join_all(nodes.iter().map(votes_with_the_data)).await;
        shut_down(nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_forwards_nothing_to_another_cluster_at_its_leaders_address() {
    let places = OverTcp::new(4);
    let peers = [1, 2, 3].map(|id| (id, places.address(id)));
    let slow = |id| config(&places, id, &[]).id(id).peers(peers).election_timeout_ms(2_000, 3_000);
    let mut nodes = join_all([1, 2, 3].map(|id| start(slow(id).new_cluster()))).await;
    eventually(|| nodes[0].put("k", "v")).await;
    join_all(nodes.iter().map(votes_with_the_data)).await;
    // A node that is dropped does not hand over.
    let leader = nodes.remove(nodes.iter().position(Node::is_leader).unwrap()).id();
    until("the address is free", || std::net::TcpListener::bind(places.address(leader)).is_ok()).await;
    let mut other = config(&places, leader, &[]).id(9).data_dir(places.directory(4));
    other.cluster.new = true;
    let neighbour = ready(builder(other)).await;

    eventually(|| nodes[0].put("later", "v")).await;
    assert_eq!(neighbour.get("later").await.unwrap().value, None);
    assert_eq!(eventually(|| nodes[1].get("later")).await.value.unwrap(), "v");
    nodes.push(neighbour);
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_seed_and_a_later_member_with_a_damaged_log_rejoin_under_their_ids() {
    let places = OverTcp::new(3);
    let mut nodes = numbered(&places).await;
    for id in [1, 2] {
        shut_down([nodes.remove(0)]).await;
        match id {
            1 => fs::remove_dir_all(places.directory(id)).unwrap(),
            _ => {
                let files = fs::read_dir(places.directory(id).join("log")).unwrap().map(|file| file.unwrap().path());
                files.filter(|path| path.is_file()).for_each(|path| fs::write(path, [0x55; 8192]).unwrap());
            }
        }
        nodes.push(start(config(&places, id, &[1, 3]).automatic_repair(true)).await);
        assert_eq!(nodes[2].id(), id);
        votes_with_the_data(&nodes[2]).await;
    }
    assert!(places.directory(2).join("damaged").exists());
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_has_waited_under_the_wrong_id_stops_and_then_finds_the_right_one() {
    let places = OverTcp::new(3);
    shut_down(numbered(&places).await).await;
    fs::remove_dir_all(places.directory(1)).unwrap();
    let early = start(config(&places, 1, &[1, 2, 3])).await;
    let nodes = join_all([2, 3].map(|own| start(config(&places, own, &[1, 2, 3])))).await;
    let why = timeout(WITHIN, early.failed()).await.unwrap().to_string();
    assert!(why.contains("as node 1; start it again") && early.has_wrong_id(), "{why}");
    let same = early.config().clone();
    let _ = early.shutdown().await;
    drop(early);

    let again = start(same).await;
    assert_eq!(again.id(), 1);
    until("it needs an operator", || again.report().failure_kind == Some(FailureKind::NotAdmitted)).await;
    let replace = Operation::Replace { old: 1, node: 1, address: places.address(1).into(), promote: true };
    // A busy machine can make a voter seem silent.
    eventually(|| async { nodes[0].operate(replace.clone()).await.map_err(|_| d_engine::ClientError::Busy) }).await;
    votes_with_the_data(&again).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_seed_founds_nothing_while_a_later_member_calls_it() {
    let places = OverTcp::new(2);
    let (seed, later) = tokio::join!(start(config(&places, 1, &[1])), start(config(&places, 2, &[1])));
    until_it_votes(&later).await;
    shut_down([seed]).await;
    fs::remove_dir_all(places.directory(1)).unwrap();
    let emptied = start(config(&places, 1, &[1])).await;
    until("it is refused", || emptied.report().failure_kind == Some(FailureKind::NotAdmitted)).await;
    assert_eq!(emptied.status().cluster, 0);

    // With automatic repair, the evidence outlasts a restart.
    shut_down([emptied]).await;
    let repairing = config(&places, 1, &[1]).automatic_repair(true);
    shut_down([start(repairing.clone()).await, later]).await;
    reports(&start(repairing).await, "will rejoin").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_seed_founds_nothing_while_later_members_call_it_by_an_id_that_it_has_forgotten() {
    let places = OverTcp::new(3);
    let mut nodes = numbered(&places).await;
    shut_down([nodes.remove(0)]).await;
    fs::remove_dir_all(places.directory(1)).unwrap();
    let emptied = start(config(&places, 1, &[1]).automatic_repair(true)).await;
    assert_eq!(emptied.id(), 1);
    votes_with_the_data(&emptied).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_seed_that_has_seen_a_cluster_no_longer_helps_to_found_one() {
    let places = OverTcp::new(3);
    shut_down(numbered(&places).await).await;
    let emptied = |own| {
        fs::remove_dir_all(places.directory(own)).unwrap();
        start(config(&places, own, &[]).seeds([1, 2].map(|id| format!("{id}={}", places.address(id)))))
    };
    let first = emptied(1).await;
    let survivor = start(config(&places, 3, &[1, 2])).await;
    reports(&first, "another data directory").await;
    shut_down([survivor]).await;
    let second = emptied(2).await;
    assert!(second.wait_ready(std::time::Duration::from_secs(3)).await.is_err());
    assert_eq!([first.status().cluster, second.status().cluster], [0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_node_takes_no_members_id_and_stays_out_once_it_is_removed() {
    let places = OverTcp::new(4);
    let mut nodes = numbered(&places).await;
    reports(&start(config(&places, 4, &[1, 2, 3]).id(2)).await, "to an unused id").await;
    shut_down(nodes.pop()).await;
    fs::remove_dir_all(places.directory(3)).unwrap();
    eventually(|| nodes[0].put("k", "v")).await;
    let emptied = start(config(&places, 3, &[1, 2, 3])).await;
    reports(&emptied, "another data directory").await;
    eventually(|| async { nodes[0].remove(3).await.map_err(|_| d_engine::ClientError::Busy) }).await;
    reports(&emptied, "it was removed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_joining_node_asks_again_if_the_next_leader_discards_its_addition() {
    for has_seeds in [true, false] {
        let places = OverTcp::new(4);
        let member = |own| config(&places, own, &[1, 2, 3]);
        let mut followers = numbered(&places).await;
        shut_down([followers.remove(0)]).await;
        // With this timeout, it keeps leading without a quorum.
        let leader = start(member(1).election_timeout_ms(200, 60_000)).await;
        let transfer = || leader.operate(Operation::Transfer { to: 1 });
        eventually(|| async { transfer().await.map_err(|_| d_engine::ClientError::Busy) }).await;
        eventually(|| leader.put("k", "v")).await;
        shut_down(followers).await;

        let joining = if has_seeds { member(4) } else { config(&places, 4, &[]).id(4).join(places.address(1)) };
        let newcomer = start(joining.request_timeout_ms(1000)).await;
        until("the leader has appended the change", || leader.status().members.len() == 4).await;
        // Its request times out, and its next round finds it listed.
        assert!(newcomer.wait_ready(std::time::Duration::from_secs(2)).await.is_err());
        assert_eq!(newcomer.status().cluster, 0, "a learner is welcomed only once its addition has committed");
        shut_down([leader]).await;
        let majority = join_all([2, 3].map(|own| start(member(own)))).await;
        until("the majority has a leader", || majority.iter().any(|node| node.status().is_leader())).await;
        let _former_leader = start(member(1)).await;
        votes_with_the_data(&newcomer).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_derived_id_is_taken_stops_until_it_is_given_another() {
    let places = OverTcp::new(2);
    let joining = config(&places, 2, &[1]).automatic_repair(true);
    let waiting = start(joining.clone()).await;
    reports(&waiting, "is not a seed").await;
    let member = ready(builder(config(&places, 1, &[1]).id(waiting.id()))).await;
    assert!(timeout(WITHIN, waiting.failed()).await.unwrap().to_string().contains("to an unused id"));
    let _ = waiting.shutdown().await;
    drop(waiting);
    assert!(builder(joining.clone()).start().await.unwrap_err().to_string().contains("to an unused id"));
    assert_eq!(member.status().members.len(), 1);
    until_it_votes(&start(joining.id(7)).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_neither_of_two_clusters_until_one_is_named() {
    let places = OverTcp::new(3);
    let clusters = join_all([1, 2].map(|own| ready(builder(config(&places, own, &[own]))))).await;
    let mut both = config(&places, 3, &[1, 2, 3]);
    let node = start(both.clone()).await;
    for cluster in &clusters {
        reports(&node, &format!("{:032x}", cluster.status().cluster)).await;
        assert_eq!(cluster.status().members.len(), 1);
    }
    shut_down([node]).await;
    both.cluster.id = Some(format!("{:032x}", clusters[1].status().cluster));
    assert_eq!(ready(builder(both)).await.status().cluster, clusters[1].status().cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_configuration_that_cannot_bootstrap_is_explained() {
    let places = OverTcp::new(3);
    let misspelt = config(&places, 1, &[1, 3]).advertise(places.address(1).replace("127.0.0.1", "localhost"));
    reports(&start(misspelt).await, "leads to this node, which advertises localhost").await;
    reports(&start(config(&places, 2, &[2, 3]).id(5)).await, "write this seed as 5=").await;
    let volatile = builder(config(&places, 3, &[1]).engine(Engine::Mem)).start().await;
    assert!(matches!(volatile, Err(StartupError::UnsafeVoter { members: 2, .. })));
    let nameless = builder(config(&places, 3, &[1]).listen("127.0.0.1:0")).start().await;
    assert!(nameless.unwrap_err().to_string().contains("set node.advertise"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_is_down_is_named_by_its_address() {
    let places = OverTcp::new(2);
    let node = start(config(&places, 1, &[1, 2]).new_cluster()).await;
    reports(&node, &format!("until these seeds respond: {} (", places.address(2))).await;
    ready(builder(config(&places, 2, &[1, 2]).new_cluster())).await;
}

/// Returns nodes 1 and 2 of a cluster whose node 3 has lost its data.
async fn without_third(places: &OverTcp) -> Vec<Node> {
    let mut nodes = numbered(places).await;
    shut_down(nodes.pop()).await;
    fs::remove_dir_all(places.directory(3)).unwrap();
    eventually(|| nodes[0].put("k", "v")).await;
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_reinstalled_without_its_settings_learns_how_to_return() {
    let places = OverTcp::new(3);
    let _nodes = without_third(&places).await;
    let bare = config(&places, 3, &[]).automatic_repair(true);
    let reinstalled = start(bare.clone()).await;
    reports(&reinstalled, "with an empty data directory, and with `--set node.id=3`").await;
    shut_down([reinstalled]).await;
    fs::remove_dir_all(places.directory(3)).unwrap();
    votes_with_the_data(&start(bare.id(3)).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_waits_to_be_admitted_shuts_down_without_an_error() {
    let places = OverTcp::new(3);
    let _members = without_third(&places).await;
    let peers = [1, 2, 3].map(|id| (id, places.address(id)));
    let emptied = start(config(&places, 3, &[]).id(3).peers(peers)).await;
    until("the members refuse it", || emptied.status().failure.is_some()).await;
    emptied.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_member_joins_no_neighbour_while_its_cluster_lists_it() {
    let places = OverTcp::new(4);
    let nodes = without_third(&places).await;
    let neighbour = ready(builder(config(&places, 4, &[]).new_cluster())).await;
    let mut misled = config(&places, 3, &[4]).id(3).automatic_repair(true);
    let emptied = start(misled.clone()).await;
    let cluster = format!("{:032x}", nodes[0].status().cluster);
    reports(&emptied, &format!("`--set cluster.id={cluster}`")).await;
    shut_down([emptied]).await;
    misled.cluster.id = Some(cluster);
    votes_with_the_data(&start(misled).await).await;
    assert_eq!(neighbour.status().members.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_found_no_cluster_until_the_one_that_lists_one_of_them_has_removed_it() {
    let places = OverTcp::new(4);
    let nodes = without_third(&places).await;
    let peers = [3, 4].map(|id| (id, places.address(id)));
    let claimed = start(config(&places, 3, &[]).id(3).peers(peers)).await;
    reports(&claimed, "cannot join a cluster").await;
    let other = start(config(&places, 4, &[]).id(4).peers(peers)).await;
    assert!(other.wait_ready(std::time::Duration::from_secs(1)).await.is_err());
    eventually(|| async { nodes[0].remove(3).await.map_err(|_| d_engine::ClientError::Busy) }).await;
    reports(&claimed, "removed").await;
    claimed.shutdown().await.unwrap();
    let _restarted = start(config(&places, 3, &[]).id(3).peers(peers)).await;
    until_it_votes(&other).await;
    assert_ne!(other.status().cluster, nodes[0].status().cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_address_holds_two_voters() {
    let places = OverTcp::new(3);
    let nodes = without_third(&places).await;
    let heir = start(config(&places, 3, &[1]).id(4)).await;
    reports(&heir, "`d-engine member remove 3").await;
    let add = |promote| Operation::AddLearner { node: 4, address: places.address(3).into(), promote };
    let is_refused = async |operation: Operation| {
        let attempt = || async {
            let error = nodes[0].operate(operation.clone()).await.unwrap_err();
            if error.to_string().contains("two voters cannot share an address") { Ok(()) } else { Err(error) }
        };
        eventually(attempt).await;
    };
    is_refused(add(true)).await;
    is_refused(Operation::Move { node: 2, address: places.address(3).into() }).await;
    eventually(|| nodes[0].operate(add(false))).await;
    is_refused(Operation::Promote { node: 4 }).await;
    for operation in [Operation::Remove { node: 3 }, Operation::Promote { node: 4 }] {
        eventually(|| async { nodes[0].operate(operation.clone()).await.map_err(|_| d_engine::ClientError::Busy) })
            .await;
    }
    votes_with_the_data(&heir).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_learner_stays_a_learner() {
    let places = OverTcp::new(2);
    let voter = ready(builder(config(&places, 1, &[1]).new_cluster())).await;
    let mut learner = config(&places, 2, &[1]).id(2);
    learner.cluster.learner = true;
    shut_down([ready(builder(learner.clone())).await]).await;
    fs::remove_dir_all(places.directory(2)).unwrap();
    let emptied = start(learner).await;
    eventually(|| voter.replace(2, 2, places.address(2))).await;
    eventually(|| emptied.get("k")).await;
    assert!(!places.directory(1).join("PROMOTIONS").exists());
    assert!(voter.status().members.iter().any(|member| member.node == 2 && member.is_learner()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_address_of_a_removed_seed_can_be_reused_while_another_member_is_down() {
    let places = OverTcp::new(3);
    let mut nodes = join_all([1, 2].map(|own| ready(builder(config(&places, own, &[1, 2]).new_cluster())))).await;
    let mut learner = config(&places, 3, &[1, 2]);
    learner.cluster.learner = true;
    shut_down([ready(builder(learner)).await]).await;
    eventually(|| nodes[0].operate(Operation::Remove { node: nodes[1].id() })).await;
    shut_down(nodes.pop()).await;
    fs::remove_dir_all(places.directory(2)).unwrap();
    let heir = start(config(&places, 2, &[2])).await;
    eventually(|| heir.put("k", "v")).await;
    assert_ne!(heir.status().cluster, nodes[0].status().cluster);
    shut_down(nodes.into_iter().chain([heir])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_learner_can_become_a_seed_but_an_empty_one_founds_nothing() {
    let places = OverTcp::new(2);
    let learner = |seeds: &[u64]| {
        let mut learner = config(&places, 2, seeds);
        learner.cluster.learner = true;
        builder(learner)
    };
    let error = learner(&[2]).start().await.unwrap_err().to_string();
    assert!(error.contains("unset cluster.learner"), "{error}");
    let waiting = learner(&[1, 2]).start().await.unwrap();
    reports(&waiting, "cannot join a cluster").await;
    let voter = ready(builder(config(&places, 1, &[1]).new_cluster())).await;
    eventually(|| waiting.get("k")).await;
    shut_down([waiting]).await;
    let joined = ready(learner(&[1])).await;
    eventually(|| joined.put("k", "v")).await;
    let promote = Operation::Promote { node: joined.id() };
    eventually(|| async { voter.operate(promote.clone()).await.map_err(|_| d_engine::ClientError::Busy) }).await;
    shut_down([joined]).await;
    let seed = ready(learner(&[1, 2])).await;
    votes_with_the_data(&seed).await;
    shut_down([voter, seed]).await;
}
