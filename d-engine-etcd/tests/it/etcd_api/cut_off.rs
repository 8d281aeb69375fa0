//! A node that receives no changes cancels watches and lock requests with the errors that make etcd's clients fail over.

use d_engine_etcd::proto::v3lockpb::LockRequest;
use d_engine_etcd::proto::v3lockpb::lock_client::LockClient;
use tokio::time::{sleep, timeout};

use super::*;

const STOPPED: &str = "Unavailable etcdserver: server stopped";

async fn until(done: impl AsyncFn() -> bool) {
    let waiting = async {
        while !done().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, waiting).await.unwrap();
}

async fn error_of(responses: &mut Streaming<WatchResponse>) -> String {
    refusal(timeout(PATIENCE, responses.message()).await.unwrap())
}

#[tokio::test]
async fn a_node_without_a_leader_ends_its_watches_and_lock_requests() {
    let etcd = Etcd::start(3).await;
    let lock = async || {
        LockClient::new(etcd.channel.clone()).lock(LockRequest { name: bytes("lock"), lease: 0 }).await.map(drop)
    };
    lock().await.unwrap();
    let quiet = WatchCreateRequest { key: bytes("quiet"), ..Default::default() };
    let mut watches = etcd.watches("").await;
    assert!(watches.create(quiet.clone()).await.created);

    let create = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(quiet)) };
    let mut request = Request::new(stream::iter([create]));
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let mut requiring = watch_client::WatchClient::new(etcd.channel.clone()).watch(request).await.unwrap().into_inner();
    assert!(requiring.message().await.unwrap().unwrap().created);

    let isolate = async {
        until(async || etcd.range(all()).await.count == 2).await;
        etcd.cluster.isolate(etcd.node.id());
    };
    let (waiter, ()) = tokio::join!(timeout(PATIENCE, lock()), isolate);
    // The text depends on whether the request was reading the queue or already watching it.
    assert_eq!(waiter.unwrap().unwrap_err().code(), tonic::Code::Unavailable);
    assert_eq!(error_of(&mut watches.responses).await, STOPPED);
    assert_eq!(error_of(&mut requiring).await, "Unavailable etcdserver: no leader");
}

#[tokio::test]
async fn a_stalled_node_ends_its_watches_and_confirms_none_at_its_stale_revision() {
    let etcd = Etcd::start(3).await;
    etcd.put("a", "seen").await;
    let mut early = etcd.watches("").await;
    assert!(early.create(watch_all(0)).await.created);
    etcd.cluster.stall_disk(etcd.node.id());
    etcd.put("a", "missed").await;
    assert_eq!(error_of(&mut early.responses).await, STOPPED);

    let mut late = etcd.watches("").await;
    late.requests.send(watch_request::RequestUnion::CreateRequest(watch_all(0))).unwrap();
    assert_eq!(error_of(&mut late.responses).await, STOPPED);
    etcd.cluster.heal();
}
