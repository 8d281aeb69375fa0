//! Leadership transfers that an operator requests.

use std::time::Duration;

use d_engine::testing::Cluster;

use crate::support::{eventually, make_leader};

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_to_a_stopped_voter_gives_the_reason_although_requests_time_out_before_elections() {
    let cluster = Cluster::builder(3).configure(|mut config| {
        config.limits.request_timeout_ms = 2_000;
        config.election_timeout_ms(1_500, 3_000)
    });
    let cluster = cluster.start().await.unwrap();
    let leader = cluster.node(1).unwrap();
    make_leader(&leader, 1).await;
    cluster.kill(3).await.unwrap();
    // Lets the election timeout expire, after which the voter counts as silent.
    tokio::time::sleep(Duration::from_secs(4)).await;
    eventually(|| leader.put("key", "value")).await;
    let refusal = leader.transfer_leadership(3).await.unwrap_err().to_string();
    assert!(refusal.contains("does not respond"), "{refusal}");

    cluster.restart(3).await.unwrap();
    make_leader(&leader, 3).await;
}
