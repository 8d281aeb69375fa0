//! Carries d-engine's byte streams in a gRPC call. With a `.proto` file, tonic would generate the routing for this service:
//!
//! ```proto
//! service Tunnel { rpc Open(stream google.protobuf.BytesValue) returns (stream google.protobuf.BytesValue); }
//! ```

use std::convert::Infallible;
use std::io;
use std::task::{Context, Poll};

use d_engine::network::{Dialer, Network, Remote, Stream, async_trait};
use futures_util::StreamExt as _;
use subtle::ConstantTimeEq as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, WriteHalf};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, BoxStream, Service, http};
use tonic::metadata::AsciiMetadataValue;
use tonic::server::{NamedService, StreamingService};
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

const CHUNK_BYTES: usize = 64 << 10;
const SECRET: &str = "tunnel-secret";

/// The client side, with the secret that all nodes share. Beyond one machine, use TLS as well.
pub(crate) struct TunnelClient(pub(crate) AsciiMetadataValue);

#[async_trait]
impl Dialer for TunnelClient {
    async fn dial(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(io::Error::other)?;
        let mut client = tonic::client::Grpc::new(endpoint.connect().await.map_err(io::Error::other)?);
        client.ready().await.map_err(io::Error::other)?;
        let (stream, outgoing, incoming) = pipe();
        let (mut request, path) =
            (Request::new(outgoing), http::uri::PathAndQuery::from_static("/example.Tunnel/Open"));
        request.metadata_mut().insert(SECRET, self.0.clone());
        let response = client.streaming(request, path, ProstCodec::default()).await.map_err(io::Error::other)?;
        tokio::spawn(deliver(response.into_inner(), incoming));
        Ok(Box::new(stream))
    }
}

#[derive(Clone)]
pub(crate) struct TunnelServer {
    pub(crate) network: Network,
    pub(crate) secret: AsciiMetadataValue,
}

impl StreamingService<Vec<u8>> for TunnelServer {
    type Response = Vec<u8>;
    type ResponseStream = BoxStream<Vec<u8>>;
    type Future = BoxFuture<Response<Self::ResponseStream>, Status>;

    fn call(&mut self, request: Request<Streaming<Vec<u8>>>) -> Self::Future {
        let Self { network, secret } = self.clone();
        Box::pin(async move {
            // The node trusts every stream that is served as `Remote::node()`.
            if !request.metadata().get(SECRET).is_some_and(|given| given.as_bytes().ct_eq(secret.as_bytes()).into()) {
                return Err(Status::unauthenticated("only nodes may open a tunnel"));
            }
            let (stream, outgoing, incoming) = pipe();
            tokio::spawn(deliver(request.into_inner(), incoming));
            tokio::spawn(async move { network.serve(stream, Remote::node()).await });
            Ok(Response::new(outgoing.map(Ok).boxed()))
        })
    }
}

impl NamedService for TunnelServer {
    const NAME: &str = "example.Tunnel";
}

impl Service<http::Request<Body>> for TunnelServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move { Ok(tonic::server::Grpc::new(ProstCodec::default()).streaming(this, request).await) })
    }
}

/// Returns the node's end of a stream, the messages that the node sends, and the place for those that it receives.
fn pipe() -> (DuplexStream, impl futures_util::Stream<Item = Vec<u8>>, WriteHalf<DuplexStream>) {
    let (stream, other) = tokio::io::duplex(CHUNK_BYTES);
    let (reader, incoming) = tokio::io::split(other);
    let outgoing = futures_util::stream::unfold(reader, |mut reader| async move {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        (reader.read_buf(&mut chunk).await.ok()? > 0).then_some((chunk, reader))
    });
    (stream, outgoing, incoming)
}

async fn deliver(mut messages: Streaming<Vec<u8>>, mut to: WriteHalf<DuplexStream>) -> io::Result<()> {
    while let Ok(Some(chunk)) = messages.message().await {
        to.write_all(&chunk).await?;
    }
    to.shutdown().await
}
