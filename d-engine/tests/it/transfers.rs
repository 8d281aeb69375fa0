//! Leadership transfers that an operator requests.

use std::time::Duration;

use d_engine::testing::Cluster;

use crate::support::{eventually, make_leader, stable_leader};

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

#[tokio::test(flavor = "multi_thread")]
async fn the_target_leads_when_a_transfer_returns() {
    let cluster = Cluster::builder(3).configure(stable_leader).start().await.unwrap();
    let mut leader = cluster.wait_for_leader().await.unwrap();
    for _ in 0..3 {
        let target = cluster.node(leader.id() % 3 + 1).unwrap();
        // The target becomes the leader only after it has stored its own vote.
        cluster.slow_disk(target.id(), Duration::from_millis(100));
        make_leader(&leader, target.id()).await;
        assert_eq!(leader.watch_leadership().borrow().leader, Some(target.id()));
        leader = target;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_fails_if_the_target_cannot_win_its_election() {
    let cluster = Cluster::builder(3).configure(|config| config.election_timeout_ms(1_000, 2_000));
    let cluster = cluster.start().await.unwrap();
    cluster.wait_until_caught_up().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let target = leader.id() % 3 + 1;
    cluster.stall_disk(target);
    let result = leader.transfer_leadership(target).await;
    assert!(result.is_err() && !cluster.node(target).unwrap().is_leader(), "{result:?}");
    cluster.slow_disk(target, Duration::ZERO);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_cut_off_does_not_confirm_a_transfer_to_itself() {
    let cluster = Cluster::builder(3).configure(|config| stable_leader(config).request_timeout_ms(2_000));
    let cluster = cluster.start().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    make_leader(&leader, leader.id()).await;
    cluster.isolate(leader.id());
    leader.transfer_leadership(leader.id()).await.unwrap_err();
}
