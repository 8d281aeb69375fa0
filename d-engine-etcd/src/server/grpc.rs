//! gRPC: tonic frames the messages, and the table of methods decodes them.

use std::future::ready;
use std::task::{Context, Poll};

use bytes::{Buf as _, BufMut as _, Bytes};
use futures_util::{StreamExt as _, TryFutureExt as _};
use tonic::body::Body;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder, Streaming};
use tonic::codegen::{Service, http};
use tonic::server::Grpc;
use tonic::{Code, Request, Response, Status};

use super::methods::{Handler, streaming, unary};
use super::metrics::Counted;
use crate::backend::{Call, Result};

/// What etcd's gRPC layer accepts beyond the limit of a request, so that a slightly larger one gets etcd's own error.
pub(super) const OVERHEAD_BYTES: usize = 512 << 10;

pub(super) async fn answer(
    handler: Handler,
    call: Call,
    request: http::Request<Body>,
    counted: Counted,
) -> http::Response<Body> {
    let limit = call.request_bytes() + OVERHEAD_BYTES;
    let mut grpc = Grpc::new(Encoded).max_decoding_message_size(limit);
    match handler {
        Handler::Unary(handler) => {
            let mut has_arrived = false;
            let serve = |request: Request<Bytes>| {
                has_arrived = true;
                unary(handler, call, request.into_inner(), counted).map_ok(Response::new)
            };
            let response = grpc.unary(Once(Some(serve)), request).await;
            // Clients expect Go's code for a message that is too large, which is not tonic's.
            if !has_arrived
                && Status::from_header_map(response.headers()).is_some_and(|status| status.code() == Code::OutOfRange)
            {
                return Status::resource_exhausted(format!("grpc: received message larger than max ({limit})"))
                    .into_http();
            }
            response
        }
        Handler::Streaming(handler) => {
            let serve = |request: Request<Streaming<Bytes>>| {
                ready(Ok(Response::new(streaming(handler, call, request.into_inner().boxed(), counted))))
            };
            grpc.streaming(Once(Some(serve)), request).await
        }
    }
}

/// A service for one request.
struct Once<F>(Option<F>);

impl<F: FnOnce(R) -> A, A: Future<Output = Result<T>>, R, T> Service<R> for Once<F> {
    type Response = T;
    type Error = Status;
    type Future = A;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: R) -> A {
        self.0.take().expect("tonic must call the service only once per request")(request)
    }
}

/// Leaves messages as bytes.
struct Encoded;

/// Most messages are small, and tonic's default allocates 8 KiB twice for each call.
fn buffers() -> BufferSettings {
    BufferSettings::new(512, 32 << 10)
}

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<()> {
        buffer.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}
