//! Three nodes on files, joined by real sockets.
#![cfg(feature = "server")]

use d_engine::{Client, ClientError, NodeConfig, StartupError};

use crate::support::{OverTcp, builder, digests_are_equal, eventually, ready, shut_down};

#[tokio::test(flavor = "multi_thread")]
async fn any_node_takes_writes_and_the_cluster_outlives_its_leader() {
    let cluster = OverTcp::new(3);
    let mut nodes = cluster.start().await;

    for (i, writer) in nodes.iter().enumerate() {
        let written = eventually(|| writer.put(format!("key{i}"), format!("from {i}"))).await;
        for reader in &nodes {
            let got = eventually(|| reader.get(format!("key{i}"))).await;
            assert_eq!(got.value.unwrap(), format!("from {i}"));
            assert!(got.index >= written.index);
        }
    }

    // Over the wire, through one node that may not lead.
    let client = Client::new([cluster.address(3)]).unwrap();
    eventually(|| client.put("wire", "1")).await;
    assert_eq!(eventually(|| client.get("wire")).await.value.unwrap(), "1");
    assert_eq!(eventually(|| nodes[0].get("wire")).await.value.unwrap(), "1");

    let leader = nodes[0].status().leader.expect("the node has just answered with a leader's help");
    nodes.remove(leader as usize - 1).shutdown().await.unwrap();
    for node in &nodes {
        eventually(|| node.put("after", "2")).await;
        assert_eq!(eventually(|| node.get("wire")).await.value.unwrap(), "1");
    }

    nodes.push(ready(builder(cluster.founder(leader))).await);
    assert_eq!(eventually(|| nodes[2].get("after")).await.value.unwrap(), "2");
    eventually(|| nodes[2].put("returned", "3")).await;
    digests_are_equal(&nodes).await;
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_in_use_is_named_and_the_directory_stays_untouched() {
    let dir = tempfile::tempdir().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let error = builder(NodeConfig::for_dir(dir.path()).listen(&address)).start().await.unwrap_err();
    assert!(matches!(error, StartupError::Listen { .. }), "{error}");
    assert!(
        error.to_string().contains(&address)
            && error.to_string().contains("stop the process that is using the address"),
        "{error}"
    );
    d_engine::start(dir.path()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_of_three_names_those_it_cannot_reach() {
    let cluster = OverTcp::new(3);
    let node = builder(cluster.founder(1).request_timeout_ms(1000)).start().await.unwrap();
    let ClientError::Unavailable { why } = node.put("a", "b").await.unwrap_err() else { panic!("not unavailable") };
    assert!(why.contains("node 2 is unreachable") && why.contains("node 3 is unreachable"), "{why}");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_reports_the_cause_from_the_last_of_three_whichever_node_it_tried_last() {
    let cluster = OverTcp::new(3);
    let node = builder(cluster.founder(1).request_timeout_ms(100)).start().await.unwrap();
    let client = Client::new([1, 2, 3].map(|id| cluster.address(id))).unwrap();
    let error = client.get("a").await.unwrap_err().to_string();
    assert!(error.contains("node 2 is unreachable"), "{error}");
    assert!([2, 3].iter().all(|id| error.contains(&format!("{}: ", cluster.address(*id)))), "{error}");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_tells_about_its_machine_and_how_it_reaches_the_others() {
    let cluster = OverTcp::new(3);
    let mut nodes = cluster.start().await;
    let client = Client::new([cluster.address(1)]).unwrap();
    let found = client.inspect(cluster.address(1), false).await.unwrap();
    let reached = found.peers.iter().map(|peer| (peer.node, peer.address.as_str(), peer.failure.as_deref()));
    assert_eq!(reached.collect::<Vec<_>>(), [(2, cluster.address(2), None), (3, cluster.address(3), None)]);
    let holds = found.host.directories.iter().map(|directory| directory.holds.as_str());
    assert_eq!(holds.take(2).collect::<Vec<_>>(), ["log", "kv"]);
    assert_eq!((found.settings.election_timeout_min_ms, found.access_control), (1_500, false));

    nodes.remove(2).shutdown().await.unwrap();
    let later = client.inspect(cluster.address(1), false).await.unwrap();
    assert!(later.peers[0].failure.is_none() && later.peers[1].failure.is_some(), "{later:?}");
    let clocks = client.inspect(cluster.address(1), true).await.unwrap();
    assert!(clocks.ticks_micros > later.ticks_micros && clocks.peers.is_empty(), "{clocks:?}");
    shut_down(nodes).await;
}
