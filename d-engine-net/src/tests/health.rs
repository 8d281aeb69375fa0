//! gRPC health checking and server reflection, as tools use them.

use std::time::Duration;

use futures_util::stream;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Code;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};
use tonic_reflection::pb::v1alpha;

use super::clock::{HANG_GUARD, within};
use super::fake::FakeServer;
use crate::api::ServerLimits;
use crate::sync::lock;
use crate::tls::Security;
use crate::wire::channel::dial;
use crate::wire::filled;
use crate::wire::health::health_check_response::ServingStatus::{NotServing, ServiceUnknown, Serving};
use crate::wire::health::health_client::HealthClient;
use crate::wire::health::{HealthCheckRequest, HealthListRequest};
use crate::wire::route::Route;
use crate::wire::v1;
use crate::wire::v1::kv_client::KvClient;

fn of(service: &str) -> HealthCheckRequest {
    HealthCheckRequest { service: service.to_owned() }
}

#[tokio::test]
async fn the_process_always_serves_and_its_services_while_the_node_is_ready() {
    let server = FakeServer::start().await;
    let mut health = HealthClient::new(dial(&server.address, &Route::default(), &Security::Plain).await.unwrap());
    let mut changes = health.watch(of("d_engine.v1.Kv")).await.unwrap().into_inner();
    let mut unknown = health.watch(of("other")).await.unwrap().into_inner();
    assert_eq!(changes.message().await.unwrap().unwrap().status(), Serving);
    assert_eq!(unknown.message().await.unwrap().unwrap().status(), ServiceUnknown);
    *lock(&server.node.unready) = Some("no leader".to_owned());
    assert_eq!(health.check(of("")).await.unwrap().into_inner().status(), Serving);
    assert_eq!(health.check(of("d_engine.v1.Kv")).await.unwrap().into_inner().status(), NotServing);
    let refused = health.check(of("kv")).await.unwrap_err();
    assert!(refused.code() == Code::NotFound && refused.message().contains("d_engine.v1.Kv"), "{refused}");
    let listed = health.list(HealthListRequest {}).await.unwrap().into_inner().statuses;
    assert_eq!((listed.len(), listed[""].status(), listed["d_engine.v1.Lease"].status()), (10, Serving, NotServing));
    assert_eq!(changes.message().await.unwrap().unwrap().status(), NotServing);
    // Open watches end with the server.
    within(Duration::from_secs(1), server.stop()).await;
}

#[tokio::test]
async fn a_refused_connection_answers_health_checks_and_nothing_else() {
    let server = FakeServer::start_limited(filled!(ServerLimits { connections: 1 })).await;
    let _held = TcpStream::connect(&server.address).await.unwrap();
    let dial = async || dial(&server.address, &Route::default(), &Security::Plain).await.unwrap();
    assert_eq!(HealthClient::new(dial().await).check(of("")).await.unwrap().into_inner().status(), Serving);
    let refused = KvClient::new(dial().await).get(v1::GetRequest::default()).await.unwrap_err();
    assert!(refused.message().contains("limits.max_connections"), "{refused}");
    assert_eq!(
        crate::wire::convert::status_to_error(&refused).map(|error| error.to_string().contains("no effect")),
        Some(true)
    );
    within(Duration::from_secs(1), server.stop()).await;
}

#[tokio::test]
async fn tools_learn_the_services_from_the_node() {
    let server = FakeServer::start().await;
    let channel = dial(&server.address, &Route::default(), &Security::Plain).await.unwrap();
    let ask = |request| ServerReflectionRequest { host: String::new(), message_request: Some(request) };
    let questions = [
        ask(MessageRequest::ListServices(String::new())),
        ask(MessageRequest::FileContainingSymbol("d_engine.v1.Kv".to_owned())),
    ];
    // As tools do, without an end.
    let questions = futures_util::StreamExt::chain(stream::iter(questions), stream::pending());
    let mut answers =
        ServerReflectionClient::new(channel.clone()).server_reflection_info(questions).await.unwrap().into_inner();
    let mut next = async || timeout(HANG_GUARD, answers.message()).await.unwrap().unwrap().unwrap();
    let ServerReflectionResponse { message_response: Some(MessageResponse::ListServicesResponse(listed)), .. } =
        next().await
    else {
        panic!("no list")
    };
    let names: Vec<_> = listed.service.into_iter().map(|service| service.name).collect();
    for name in ["d_engine.v1.Kv", "d_engine.v1.Watch", "grpc.health.v1.Health"] {
        assert!(names.iter().any(|listed| listed == name), "{name}: {names:?}");
    }
    assert!(matches!(next().await.message_response, Some(MessageResponse::FileDescriptorResponse(_))));
    let old = v1alpha::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(v1alpha::server_reflection_request::MessageRequest::ListServices(String::new())),
    };
    let mut old_client = v1alpha::server_reflection_client::ServerReflectionClient::new(channel);
    let mut answers = old_client.server_reflection_info(stream::iter([old])).await.unwrap().into_inner();
    assert!(answers.message().await.unwrap().is_some());
    // Open calls end with the server.
    within(Duration::from_secs(1), server.stop()).await;
}
