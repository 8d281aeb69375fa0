//! A majority is restored from older copies than the remaining member, over real sockets.
#![cfg(all(feature = "server", feature = "embedded"))]

use std::fs;

use d_engine::cluster::FailureKind;
use d_engine::{Node, NodeConfig, StartupError};
use futures_util::future::join_all;

use crate::support::{OverTcp, builder, clone_volume, eventually, purge_beyond, shut_down, until};

fn config(places: &OverTcp, id: u64) -> NodeConfig {
    let mut config = places.founder(id).new_cluster().automatic_repair(true);
    config.snapshot.max_entries_behind = 0;
    config.heartbeat_interval_ms(30).election_timeout_ms(200, 400)
}

async fn start(places: &OverTcp, ids: &[u64]) -> Vec<Node> {
    join_all(ids.iter().map(async |id| builder(config(places, *id)).start().await.unwrap())).await
}

async fn paint(nodes: &[Node], colour: &'static str) {
    eventually(|| nodes[0].put("colour", colour)).await;
    for node in nodes {
        assert_eq!(eventually(|| node.get("colour")).await.value.unwrap(), colour);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_ahead_keeps_its_data_although_the_leader_has_purged_past_it_and_restarted() {
    let places = OverTcp::new(3);
    let copy = |id| places.directory(id).with_extension("copy");
    let nodes = start(&places, &[1, 2, 3]).await;
    paint(&nodes, "blue").await;
    shut_down(nodes).await;
    for id in [1, 2] {
        clone_volume(&places.directory(id), &copy(id));
    }
    let nodes = start(&places, &[1, 2, 3]).await;
    paint(&nodes, "red").await;
    let last = nodes[2].status().last;
    shut_down(nodes).await;
    for id in [1, 2] {
        fs::remove_dir_all(places.directory(id)).unwrap();
        fs::rename(copy(id), places.directory(id)).unwrap();
    }
    let majority = start(&places, &[1, 2]).await;
    while majority[0].status().last < last + 20 {
        paint(&majority, "green").await;
    }
    join_all(majority.iter().map(|node| purge_beyond(node, last + 10))).await;
    shut_down(majority).await;
    let majority = start(&places, &[1, 2]).await;
    paint(&majority, "green").await;

    let ahead = start(&places, &[3]).await.remove(0);
    assert!(ahead.get("colour").await.is_err());
    until("node 3 stops", || ahead.report().failure_kind == Some(FailureKind::Ahead)).await;
    assert!(!ahead.needs_repair());
    paint(&majority, "green").await;
    ahead.shutdown().await.unwrap_err();
    shut_down(majority).await;

    let ahead = start(&places, &[3]).await.remove(0);
    assert_eq!(ahead.report().failure_kind, Some(FailureKind::Ahead), "it needs no leader to remember");
    ahead.shutdown().await.unwrap_err();

    let dir = places.directory(3);
    fs::write(dir.join("REPAIR"), "").unwrap();
    let error = builder(config(&places, 3)).start().await.unwrap_err();
    assert!(matches!(&error, StartupError::Damaged { why } if why.contains("ahead of its leader")), "{error}");

    for marker in ["REPAIR", "AHEAD"] {
        fs::remove_file(dir.join(marker)).unwrap();
    }
    let alone = start(&places, &[3]).await.remove(0);
    assert_eq!(eventually(|| alone.get_local("colour")).await.value.unwrap(), "red");
    shut_down([alone]).await;
}
