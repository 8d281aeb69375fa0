//! Many watches on one connection, and the start revision of a watch.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::Code;

use super::clock::{HANG_GUARD, steadily};
use super::fake::{FakeServer, dead_address};
use crate::api::{ClientError, Watch, Watched};
use crate::client::{Client, ClientOptions};
use crate::tls::Security;
use crate::wire::channel::dial;
use crate::wire::route::Route;
use crate::wire::v1;
use crate::wire::v1::kv_client::KvClient;
use crate::wire::v1::watch_client::WatchClient;

#[tokio::test]
async fn thousands_of_open_watches_leave_room_for_calls_on_their_connection() {
    let server = FakeServer::start().await;
    let channel = dial(&server.address, &Route::default(), &Security::Plain).await.unwrap();
    let mut watches = WatchClient::new(channel.clone());
    let mut open = Vec::new();
    for _ in 0..5_000 {
        let opened = timeout(HANG_GUARD, watches.open(v1::WatchRequest::default())).await.expect("a stream is free");
        open.push(opened.unwrap().into_inner());
    }
    let get = v1::GetRequest { key: "k".into(), ..v1::GetRequest::default() };
    let got = timeout(HANG_GUARD, KvClient::new(channel).get(get)).await.expect("a stream is free");
    assert_eq!(got.unwrap().into_inner().record, None);
    drop(open);
    server.stop().await;
}

#[tokio::test]
async fn more_watches_than_fit_one_connection_all_get_their_events() {
    let server = FakeServer::start().await;
    let client = Client::new([server.address.clone()]).unwrap();
    let mut watchers = Vec::new();
    for _ in 0..2_100 {
        watchers.push(client.watch(Watch::key("k")).await.unwrap());
    }
    client.put("k", "v").await.unwrap();
    for event in join_all(watchers.iter_mut().map(|watcher| timeout(HANG_GUARD, watcher.next()))).await {
        assert!(matches!(event.expect("in time"), Ok(Watched::Changes { revision: 1, .. })));
    }
    server.stop().await;
}

#[tokio::test]
async fn a_watch_that_cannot_start_reports_a_refusal_rather_than_a_later_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    // In either order, the time runs out during the second attempt at the silent endpoint.
    let endpoints = [silent.local_addr().unwrap().to_string(), dead_address()];
    let options = ClientOptions::default().timeout(Duration::from_millis(1_500));
    let client = Client::with_options(endpoints, options).unwrap();
    let error = steadily(client.watch(Watch::all().since(1))).await.unwrap_err();
    assert!(error.to_string().contains("refused"), "{error}");
}

#[tokio::test]
async fn a_watch_without_a_first_revision_needs_a_quorum_to_begin() {
    let server = FakeServer::start().await;
    server.node.fail_with(ClientError::unavailable("no leader is known"));
    let mut watches = WatchClient::new(dial(&server.address, &Route::default(), &Security::Plain).await.unwrap());
    let refused = watches.open(v1::WatchRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
    // A watch from a given revision needs no other node.
    let request = v1::WatchRequest { from_revision: 1, ..v1::WatchRequest::default() };
    watches.open(request).await.unwrap();
    server.stop().await;
}
