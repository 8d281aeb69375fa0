//! gRPC: tonic frames the messages, except for large responses, and the table of methods decodes them.

use std::collections::VecDeque;
use std::future::ready;
use std::task::{Context, Poll};

use bytes::{Buf as _, BufMut as _, Bytes};
use d_engine_net::port::Reserved;
use futures_util::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::body::Body;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder, Streaming};
use tonic::codegen::{Service, http};
use tonic::server::Grpc;
use tonic::{Code, Request, Response, Status};

use super::large::{self, FRAME_BYTES, Part, Piece, Reply};
use super::methods::{Handler, streaming, unary};
use super::metrics::Counted;
use crate::backend::{Call, Result, errors};
use crate::proto::mvccpb::KeyValue;
use crate::services::RESPONSE_BYTES_MAX;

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
            let (mut has_arrived, mut large) = (false, None);
            let respond = |reply| match reply {
                Reply::Small(message) => Response::new(message),
                Reply::Large(parts, reserved) => {
                    large = Some((parts, reserved));
                    Response::new(Bytes::new())
                }
            };
            let serve = |request: Request<Bytes>| {
                has_arrived = true;
                unary(handler, call, request.into_inner(), counted).map_ok(respond)
            };
            let response = grpc.unary(Once(Some(serve)), request).await;
            if let Some((parts, reserved)) = large {
                return large_body(parts, reserved).map_or_else(Status::into_http, |body| response.map(|_| body));
            }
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

/// Frames a message that is encoded as it is sent. If its records cannot be read, the error status follows the truncated message.
fn large_body(parts: Vec<Part>, reserved: Reserved) -> Result<Body> {
    let (mut pieces, len) = encode(parts);
    if len > RESPONSE_BYTES_MAX {
        return Err(errors::response_too_large());
    }
    let uncompressed = [0];
    pieces.push_front(Piece::Bytes([&uncompressed[..], &(len as u32).to_be_bytes()].concat().into()));
    let frames = large::frames(pieces, reserved).map_ok(Frame::data).boxed();
    let frames = stream::unfold(Some(frames), |frames| async move {
        let mut frames = frames?;
        let status = match frames.try_next().await {
            Ok(Some(frame)) => return Some((Ok(frame), Some(frames))),
            Ok(None) => Status::ok(""),
            Err(status) => status,
        };
        let mut trailers = http::HeaderMap::new();
        Some((status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)), None))
    });
    Ok(Body::new(StreamBody::new(frames)))
}

/// Returns a message in protobuf's encoding, and its length.
fn encode(parts: Vec<Part>) -> (VecDeque<Piece>, usize) {
    let (mut pieces, mut len) = (VecDeque::new(), 0);
    for part in parts {
        match part {
            Part::Fields(fields) => {
                len += fields.len();
                pieces.push_back(Piece::Bytes(fields));
            }
            Part::Records(field, list) => {
                len += list.len;
                pieces.push_back(Piece::Records(list.records, Box::new(move |some| Ok(encode_records(field, some)))));
            }
            Part::Messages(field, messages) => {
                for (mut message, message_len) in messages.into_iter().map(encode) {
                    let mut prefix = Vec::new();
                    encode_prefix(field, message_len, &mut prefix);
                    len += prefix.len() + message_len;
                    pieces.push_back(Piece::Bytes(prefix.into()));
                    pieces.append(&mut message);
                }
            }
        }
    }
    (pieces, len)
}

/// Only the last record can be larger than a frame. Protobuf allows fields in any order, so its value can come last.
fn encode_records(field: u32, mut records: Vec<KeyValue>) -> [Bytes; 2] {
    const VALUE_FIELD: u32 = 5;
    let (mut encoded, mut value) = (Vec::with_capacity(FRAME_BYTES), Bytes::new());
    let large = records.pop_if(|last| last.value.len() > FRAME_BYTES);
    prost::encoding::message::encode_repeated(field, &records, &mut encoded);
    if let Some(mut record) = large {
        encode_prefix(field, record.encoded_len(), &mut encoded);
        value = std::mem::take(&mut record.value);
        record.encode_raw(&mut encoded);
        encode_prefix(VALUE_FIELD, value.len(), &mut encoded);
    }
    [encoded.into(), value]
}

fn encode_prefix(field: u32, len: usize, out: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(len as u64, out);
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
