//! The server's limits on clients, and the errors for exceeding them.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tonic::Code;
use tonic::codegen::http::uri::PathAndQuery;

use super::clock::{HANG_GUARD, steadily};
use super::fake::FakeServer;
use crate::api::ServerLimits;
use crate::client::{Client, Connection};
use crate::tls::Security;
use crate::wire::channel::dial;
use crate::wire::filled;
use crate::wire::route::Route;
use crate::wire::v1;
use crate::wire::v1::kv_client::KvClient;
use crate::wire::v1::watch_client::WatchClient;

async fn start(limits: ServerLimits) -> FakeServer {
    FakeServer::start_limited(limits).await
}

#[tokio::test]
async fn connections_beyond_the_limit_are_refused_by_its_name_and_those_before_go_on() {
    for (limits, key) in [
        (filled!(ServerLimits { connections: 2 }), "(limits.max_connections)"),
        (filled!(ServerLimits { connections_per_address: 2 }), "limits.max_connections_per_address"),
    ] {
        let server = start(limits).await;
        let first = dial(&server.address, &Route::default(), &Security::Plain).await.unwrap();
        let second = dial(&server.address, &Route::default(), &Security::Plain).await.unwrap();
        KvClient::new(first.clone()).get(v1::GetRequest::default()).await.unwrap();
        KvClient::new(second.clone()).get(v1::GetRequest::default()).await.unwrap();
        let client = Client::new([server.address.clone()]).unwrap();
        let refused = client.status_of(&server.address).await.unwrap_err().to_string();
        assert!(refused.contains(key), "{refused}");
        KvClient::new(second).get(v1::GetRequest::default()).await.unwrap();
        server.stop().await;
    }
}

#[tokio::test]
async fn watches_beyond_the_limit_are_refused_by_its_name() {
    let server = start(filled!(ServerLimits { watches: 1 })).await;
    let mut watches = WatchClient::new(dial(&server.address, &Route::default(), &Security::Plain).await.unwrap());
    let open = watches.open(v1::WatchRequest::default()).await.unwrap();
    let refused = watches.open(v1::WatchRequest::default()).await.unwrap_err();
    assert!(refused.message().contains("limits.max_watches"), "{refused}");
    drop(open);
    server.stop().await;
}

#[tokio::test]
async fn a_request_that_is_too_long_is_refused_before_it_arrives() {
    let server = start(filled!(ServerLimits { request_bytes: 1000 })).await;
    let mut kv = KvClient::new(dial(&server.address, &Route::default(), &Security::Plain).await.unwrap());
    let put = |len| v1::PutRequest { key: "k".into(), value: Bytes::from(vec![0; len]), ..Default::default() };
    kv.put(put(900)).await.unwrap();
    let refused = kv.put(put(1000)).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.message().contains("1000 bytes (limits.max_request_bytes)"), "{refused}");
    server.stop().await;
}

#[tokio::test]
async fn a_request_that_does_not_arrive_in_time_is_refused_and_its_connection_goes_on() {
    let server = start(filled!(ServerLimits { receive_timeout: Duration::from_millis(1) })).await;
    let channel = dial(&server.address, &Route::default(), &Security::Plain).await.unwrap();
    let (requests, waiting) = tokio::sync::mpsc::channel::<v1::RequestBatch>(1);
    let pipeline = tokio_stream::wrappers::ReceiverStream::new(waiting);
    let opened = v1::pipeline_client::PipelineClient::new(channel.clone()).open(pipeline).await.unwrap();

    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.unwrap();
    let never_sent = tonic::Request::new(futures_util::stream::pending::<v1::GetRequest>());
    let codec = tonic_prost::ProstCodec::<v1::GetRequest, v1::GetResponse>::default();
    let path = PathAndQuery::from_static("/d_engine.v1.Kv/Get");
    let refused = client.client_streaming(never_sent, path, codec).await.unwrap_err();
    assert!(refused.message().contains("limits.receive_timeout_ms"), "{refused}");

    // A pipeline may be silent for as long as it likes.
    let request =
        v1::Request { id: 1, op: Some(v1::request::Op::Status(v1::StatusRequest::default())), ..Default::default() };
    requests.send(v1::RequestBatch { requests: vec![request] }).await.unwrap();
    assert_eq!(opened.into_inner().message().await.unwrap().unwrap().responses.len(), 1);
    drop(requests);
    server.stop().await;
}

#[tokio::test]
async fn requests_above_the_rate_are_refused_by_its_name_on_every_service() {
    steadily(async {
        let server = start(filled!(ServerLimits { requests_per_s: 1 })).await;
        let mut kv = KvClient::new(dial(&server.address, &Route::default(), &Security::Plain).await.unwrap());
        kv.get(v1::GetRequest::default()).await.unwrap();
        let refused = kv.get(v1::GetRequest::default()).await.unwrap_err();
        assert!(refused.message().contains("limits.max_requests_per_s"), "{refused}");
        let pipelined = Connection::new(&server.address).status(Instant::now() + HANG_GUARD).await;
        let refused = pipelined.unwrap_err().to_string();
        assert!(refused.contains("limits.max_requests_per_s"), "{refused}");
        server.stop().await;
    })
    .await;
}
