//! Tests of the Lease service.

use d_engine_etcd::proto::mvccpb::event::EventType;
use d_engine_etcd::proto::v3lockpb::lock_client::LockClient;
use d_engine_etcd::proto::v3lockpb::{LockRequest, UnlockRequest};
use lease_client::LeaseClient;

use super::*;

#[tokio::test]
async fn keep_alives_share_log_entries_and_each_gets_its_own_answer() {
    let etcd = Etcd::start(1).await;
    let mut leases = LeaseClient::new(etcd.channel.clone());
    for id in [1, 2] {
        leases.lease_grant(LeaseGrantRequest { id, ttl: 100 * id }).await.unwrap();
    }
    let before = etcd.node.history().await.unwrap().index;
    let requests = stream::iter(0..3_000).map(|number| LeaseKeepAliveRequest { id: number % 3 });
    let answers = leases.lease_keep_alive(requests).await.unwrap().into_inner();
    let ttls: Vec<_> = answers.map(|answer| answer.unwrap().ttl).collect().await;
    assert_eq!(ttls, [0, 100, 200].repeat(1_000));
    assert!(etcd.node.history().await.unwrap().index - before < 30);
}

#[tokio::test]
async fn a_follower_reports_the_time_that_the_leader_counts() {
    let etcd = Etcd::start(3).await;
    let mut leases = LeaseClient::new(etcd.channel.clone());
    leases.lease_grant(LeaseGrantRequest { id: 1, ttl: 50 }).await.unwrap();
    let mut watches = etcd.watches("").await;
    watches.create(WatchCreateRequest { filters: vec![0], ..watch_all(0) }).await;
    let short = leases.lease_grant(LeaseGrantRequest::default()).await.unwrap().into_inner();
    assert_eq!(short.ttl, 2);
    etcd.kv().put(PutRequest { lease: short.id, ..put("a", "") }).await.unwrap();
    assert_eq!(watches.next().await.events[0].r#type(), EventType::Delete);
    let mut left = async |id| {
        leases.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await.unwrap().into_inner().ttl
    };
    assert!((1..=48).contains(&left(1).await));
    assert_eq!(left(short.id).await, -1);
}

#[tokio::test]
async fn a_follower_lists_and_saves_leases_without_asking_the_leader_about_each() {
    let etcd = Etcd::start(3).await;
    let leader = etcd.cluster.wait_for_leader().await.unwrap();
    let grants = (1..=100).map(|id| leader.lease_grant_as(id, Duration::from_secs(1_000 * (200 - id))));
    futures_util::future::try_join_all(grants).await.unwrap();
    let before = leader.report().reads_total.unwrap();
    let listed = LeaseClient::new(etcd.channel.clone()).lease_leases(LeaseLeasesRequest {}).await.unwrap();
    assert!(listed.into_inner().leases.iter().map(|lease| lease.id).eq((1..=100).rev()), "the next to expire is first");
    let mut maintenance = maintenance_client::MaintenanceClient::new(etcd.channel.clone());
    let mut snapshot = maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    while snapshot.message().await.unwrap().is_some() {}
    let reads = leader.report().reads_total.unwrap() - before;
    assert!(reads < 50, "{reads}");
}

#[tokio::test]
async fn a_lock_passes_over_a_waiter_that_has_given_up() {
    let etcd = Etcd::start(1).await;
    let lock = || {
        let mut client = LockClient::new(etcd.channel.clone());
        tokio::spawn(async move { client.lock(LockRequest { name: bytes("l"), lease: 0 }).await.unwrap().into_inner() })
    };
    let first = lock().await.unwrap();
    let mut watches = etcd.watches("").await;
    watches.create(watch_all(0)).await;
    let second = lock();
    watches.next().await;
    let third = lock();
    watches.next().await;
    second.abort();
    assert_eq!(watches.next().await.events[0].r#type(), EventType::Delete);
    let released =
        LockClient::new(etcd.channel.clone()).unlock(UnlockRequest { key: first.key }).await.unwrap().into_inner();
    assert_eq!(third.await.unwrap().header.unwrap().revision, released.header.unwrap().revision);
}
