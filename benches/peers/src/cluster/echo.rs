//! A unary gRPC baseline: an in-process server without a store, which returns the same value for every get. It is the
//! upper bound for any store that is accessed by unary calls.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::task::{Context, Poll};

use async_trait::async_trait;
use bytes::Bytes;
use cluster_bench::Work;
use prost::Message;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::Data;
use crate::Result;
use crate::subject::{Connect, Measure, Subject, UNARY_ALONE};
use crate::unary::{Outcome, Protocol, Unary, unary};

const PATH: &str = "/peers.Echo/Call";

/// A put has a value, a get has none.
#[derive(Clone, PartialEq, Message)]
struct EchoRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct EchoResponse {
    #[prost(bytes = "bytes", tag = "1")]
    value: Bytes,
}

/// Answers.
#[derive(Clone)]
struct Echo {
    value: Bytes,
}

impl NamedService for Echo {
    const NAME: &'static str = "peers.Echo";
}

impl UnaryService<EchoRequest> for Echo {
    type Response = EchoResponse;
    type Future = std::future::Ready<std::result::Result<Response<EchoResponse>, Status>>;

    fn call(&mut self, request: Request<EchoRequest>) -> Self::Future {
        let value = if request.get_ref().value.is_empty() { self.value.clone() } else { Bytes::new() };
        std::future::ready(Ok(Response::new(EchoResponse { value })))
    }
}

impl Service<http::Request<Body>> for Echo {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::result::Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move {
            Ok(Grpc::new(ProstCodec::<EchoResponse, EchoRequest>::default()).unary(service, request).await)
        })
    }
}

/// The echo service, called as a store.
struct EchoProtocol;

impl Protocol for EchoProtocol {
    async fn put(channel: Channel, key: Bytes, value: Bytes) -> Outcome<()> {
        unary(channel, EchoRequest { key, value }, PATH).await.map(|EchoResponse { .. }| ())
    }

    async fn get(channel: Channel, _: Work, key: Bytes) -> Outcome<Option<Bytes>> {
        let answered: EchoResponse = unary(channel, EchoRequest { key, value: Bytes::new() }, PATH).await?;
        Ok(Some(answered.value))
    }
}

/// Starts the server, which runs until this process ends.
pub async fn start(data: Data) -> Result<Vec<Box<dyn Measure>>> {
    let listener = tokio::net::TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await?;
    let address = listener.local_addr()?.to_string();
    let incoming = tonic::transport::server::TcpIncoming::from(listener).with_nodelay(Some(true));
    tokio::spawn(Server::builder().add_service(Echo { value: data.value() }).serve_with_incoming(incoming));
    let version = crate::peers::locked_version("tonic").unwrap_or("unknown");
    let subject = Subject {
        name: UNARY_ALONE,
        about: format!("tonic {version}, one server without a store, unary calls over ten connections"),
        works: &[Work::Put, Work::Get],
        keys: 0,
        system: Alone { address, data },
    };
    Ok(vec![subject.boxed()])
}

struct Alone {
    address: String,
    data: Data,
}

#[async_trait(?Send)]
impl Connect for Alone {
    type Calls = Unary<EchoProtocol>;

    async fn leader(&self) -> Result<u64> {
        Ok(0)
    }

    async fn connect(&self, _: u64) -> Result<Self::Calls> {
        Unary::at(&self.address, self.data)
    }
}
