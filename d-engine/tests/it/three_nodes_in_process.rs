//! Three nodes of one process, joined by a router, on volatile storage.

use std::time::Duration;

use d_engine::cluster::LocalRouter;
use d_engine::testing::Cluster;
use d_engine::{ClientError, NodeConfig, StartupError};

use crate::support::{builder, eventually, founder_in_process, in_memory, show_log, stable_leader};

async fn cluster(request_timeout_ms: u64) -> Cluster {
    show_log();
    let builder =
        Cluster::builder(3).configure(move |config| stable_leader(config).request_timeout_ms(request_timeout_ms));
    builder.stores(|node, _| Ok(in_memory(node))).start().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_takes_writes_and_reads_what_was_written_at_any_other() {
    let cluster = cluster(30_000).await;
    for (i, writer) in cluster.nodes().iter().enumerate() {
        let written = writer.put(format!("key{i}"), format!("from {i}")).await.unwrap();
        for reader in cluster.nodes() {
            let got = reader.get(format!("key{i}")).await.unwrap();
            assert_eq!(got.value.unwrap(), format!("from {i}"), "a linearizable read misses no answered write");
            assert!(got.index >= written.index);
        }
    }
    assert_eq!(cluster.any().status().members.len(), 3);
    for id in cluster.ids() {
        cluster.shut_down(id).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn service_goes_on_after_the_leader_has_stopped() {
    let cluster = cluster(30_000).await;
    cluster.any().put("before", "1").await.unwrap();
    let old = cluster.wait_for_leader().await.unwrap().id();
    cluster.shut_down(old).await.unwrap();
    let new = cluster.wait_for_leader().await.unwrap();
    for node in cluster.nodes() {
        node.put("after", "2").await.unwrap();
        assert_eq!(node.get("before").await.unwrap().value.unwrap(), "1");
        assert_eq!(node.get("after").await.unwrap().value.unwrap(), "2");
    }
    assert_ne!(new.id(), old);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_leader_answers_nothing_and_follows_again_when_healed() {
    let cluster = cluster(2_000).await;
    let old = cluster.wait_for_leader().await.unwrap();
    eventually(|| old.put("key", "old")).await;
    cluster.isolate(old.id());
    let new = cluster.wait_for_leader().await.unwrap();
    eventually(|| new.put("key", "new")).await;
    let read = old.get("key").await.unwrap_err();
    let ClientError::Unavailable { why } = read else { panic!("{read}") };
    assert!(why.contains("no leader was found") || why.contains("a quorum did not confirm"), "{why}");
    cluster.heal();
    cluster.digests_agree().await.unwrap();
    assert_eq!(eventually(|| old.get("key")).await.value.unwrap(), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_quorum_says_so() {
    call_without_a_quorum().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed; run by cargo verify timed"]
async fn performance_a_node_without_a_quorum_says_so_within_the_deadline() {
    let took = call_without_a_quorum().await;
    assert!(took < Duration::from_secs(5), "{took:?}");
}

/// Returns how long a write and a read took to fail.
async fn call_without_a_quorum() -> Duration {
    let node = in_memory(builder(founder_in_process(1, "unused").request_timeout_ms(300)));
    let node = node.in_process(&LocalRouter::new()).start().await.unwrap();
    let begun = std::time::Instant::now();
    for error in [node.put("a", "b").await.unwrap_err(), node.get("a").await.unwrap_err()] {
        let ClientError::Unavailable { why } = error else { panic!("{error}") };
        assert!(why.contains("does not belong to a cluster yet") && why.contains('2') && why.contains('3'), "{why}");
    }
    let took = begun.elapsed();
    let error = node.get_local("a").await.unwrap_err();
    assert!(
        matches!(error, ClientError::Unavailable { .. }),
        "without state, it cannot say that a key is absent: {error}"
    );
    let error = node.wait_ready(Duration::from_millis(50)).await.unwrap_err();
    assert!(matches!(error, StartupError::NotReady { .. }), "{error}");
    took
}

#[tokio::test]
async fn volatile_storage_does_not_vote_among_several_unless_allowed() {
    let build = |config: NodeConfig| in_memory(builder(config)).build();
    let text = build(founder_in_process(1, "unused").allow_unsafe_voters(false)).err().unwrap().to_string();
    assert!(
        text.contains(
            "cannot be a voter \
        in a cluster of 3 nodes"
        ) && text.contains("allow_unsafe_voters"),
        "{text}"
    );
    build(NodeConfig::for_dir("unused")).unwrap();
}
