//! Watches on nodes begin with the next change, and continue across lag, snapshots, restarts and slow other watches.
#![cfg(feature = "server")]

use std::path::Path;
use std::time::Duration;

use d_engine::key_value::{Delete, Watch, Watched, Watcher};
use d_engine::testing::Cluster;
use d_engine::{Client, ClientError, Node, NodeConfig};
use tokio::time::timeout;

use crate::support::{OverTcp, WITHIN, builder, client_of, eventually, ready, shut_down, stable_leader, until};

/// The next change as `revision key`, whatever comes between.
async fn next(watcher: &mut Watcher) -> String {
    let change = async {
        loop {
            match watcher.next().await {
                Ok(Watched::Changes { revision, changes, .. }) => {
                    let keys: Vec<_> = changes.iter().map(|change| change.key().escape_ascii().to_string()).collect();
                    return format!("{revision} {}", keys.join(" "));
                }
                // While nodes start, none may be reached.
                Ok(_) | Err(ClientError::Unavailable { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
    };
    timeout(WITHIN, change).await.expect("a change in time")
}

/// Writes, more than once if the first answers are lost; gives the last revision.
async fn put(node: &Node, key: &str, value: Vec<u8>) -> u64 {
    eventually(|| node.put(key.to_owned(), value.clone())).await.revision
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_begins_after_an_answered_put_does_not_return_it_at_any_node() {
    let cluster = Cluster::builder(3).configure(stable_leader).start().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let late = cluster.nodes().into_iter().find(|node| node.id() != leader.id()).unwrap();
    cluster.isolate(late.id());
    let answered = put(&leader, "k", b"old".to_vec()).await;
    let mut begin = std::pin::pin!(late.watch(Watch::key("k")));
    // It must not begin with what this node knows; if it did, it would have by now.
    let early = timeout(Duration::from_millis(50), &mut begin).await;
    cluster.heal();
    let mut watcher = match early {
        Ok(begun) => begun.unwrap(),
        Err(_) => begin.await.unwrap(),
    };
    let leader = cluster.wait_for_leader().await.unwrap();
    let later = put(&leader, "k", b"new".to_vec()).await;
    assert!(later > answered);
    assert_eq!(next(&mut watcher).await, format!("{later} k"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_on_a_node_that_an_installed_snapshot_takes_forward_misses_nothing() {
    let purging = |mut config: NodeConfig| {
        config.snapshot.max_entries_behind = 0;
        stable_leader(config)
    };
    let cluster = Cluster::builder(3).configure(purging).start().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let late = cluster.nodes().into_iter().find(|node| node.id() != leader.id()).unwrap();
    let mut watcher = late.watch(Watch::prefix("k")).await.unwrap();
    let mut expected = vec![put(&leader, "k", b"first".to_vec()).await];
    assert_eq!(next(&mut watcher).await, format!("{} k", expected[0]));
    cluster.isolate(late.id());
    let purged_beyond = leader.status().last;
    // A replica that has just been heard is waited for.
    let purge = async {
        while leader.status().purged <= purged_beyond {
            expected.push(put(&leader, "k", b"more".to_vec()).await);
            leader.snapshot().await.unwrap();
        }
    };
    timeout(WITHIN, purge).await.expect("the log is purged in time");
    cluster.heal();
    expected.push(put(&leader, "k", b"last".to_vec()).await);
    for revision in &expected[1..] {
        assert_eq!(next(&mut watcher).await, format!("{revision} k"));
    }
    until("it came by a snapshot", || late.status().purged > purged_beyond).await;
    late.shutdown().await.unwrap();
    let end = timeout(WITHIN, watcher.next()).await.expect("it ends with its node");
    assert_eq!(end, Err(ClientError::ShuttingDown));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_of_all_nodes_ends_no_watch_and_repeats_nothing() {
    let cluster = OverTcp::new(3);
    let nodes = cluster.start().await;
    let client = Client::new(cluster.addresses.clone()).unwrap();
    let first = put(&nodes[0], "k", b"1".to_vec()).await;
    let mut live = client.watch(Watch::prefix("k")).await.unwrap();
    let second = put(&nodes[0], "k", b"2".to_vec()).await;
    assert_eq!(next(&mut live).await, format!("{second} k"));
    // All nodes end before the watch gets this one.
    let third = put(&nodes[0], "k", b"3".to_vec()).await;
    shut_down(nodes).await;

    let nodes = cluster.start().await;
    assert_eq!(next(&mut live).await, format!("{third} k"));
    let fourth = put(&nodes[0], "k", b"4".to_vec()).await;
    assert_eq!(next(&mut live).await, format!("{fourth} k"));
    let mut past = client.watch(Watch::key("k").since(first)).await.unwrap();
    for revision in [first, second, third, fourth] {
        assert_eq!(next(&mut past).await, format!("{revision} k"));
    }
    shut_down(nodes).await;
}

async fn alone(dir: &Path) -> (Node, Client) {
    let node = ready(builder(NodeConfig::for_dir(dir).listen("127.0.0.1:0").request_timeout_ms(60_000))).await;
    let client = client_of(&node);
    (node, client)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_that_outlives_its_node_does_not_keep_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let (node, _client) = alone(dir.path()).await;
    let mut watcher = node.watch(Watch::key("k")).await.unwrap();
    node.shutdown().await.unwrap();
    let (again, _client) = alone(dir.path()).await;
    assert_eq!(watcher.next().await, Err(ClientError::ShuttingDown));
    again.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_much_at_once_ends_no_watch_and_arrives_whole() {
    let dir = tempfile::tempdir().unwrap();
    let (node, client) = alone(dir.path()).await;
    for n in 0..40 {
        put(&node, &format!("big/{n:02}"), vec![b'x'; 1 << 20]).await;
    }
    let mut quiet = client.watch(Watch::key("config")).await.unwrap();
    let mut concerned = client.watch(Watch::prefix("big/").prev()).await.unwrap();
    assert_eq!(client.delete_range(Delete::prefix("big/")).await.unwrap().deleted, 40);
    let changed = put(&node, "config", b"new".to_vec()).await;
    assert_eq!(next(&mut quiet).await, format!("{changed} config"));
    let mut keys = 0;
    while keys < 40 {
        keys += next(&mut concerned).await.split(' ').skip(1).count();
    }
    assert_eq!(keys, 40);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_that_takes_nothing_holds_up_no_other_of_its_client() {
    let dir = tempfile::tempdir().unwrap();
    let (node, client) = alone(dir.path()).await;
    let mut deaf = client.watch(Watch::key("big")).await.unwrap();
    let mut other = client.watch(Watch::key("small")).await.unwrap();
    // More than the windows of a connection, and less than the history keeps for one that is behind.
    for _ in 0..24 {
        put(&node, "big", vec![b'x'; 1 << 20]).await;
    }
    let revision = put(&node, "small", b"x".to_vec()).await;
    assert_eq!(next(&mut other).await, format!("{revision} small"));
    for revision in 1..=24 {
        assert_eq!(next(&mut deaf).await, format!("{revision} big"));
    }
    node.shutdown().await.unwrap();
}
