//! The JSON gateway: `POST /v3/…` with messages in protobuf's JSON mapping. A stream has one message per line.

use std::collections::VecDeque;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use d_engine_net::port::deadline_exceeded;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions};
use serde_json::json;
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Response, StatusCode, header};
use tonic::{Code, Status};

use super::grpc::OVERHEAD_BYTES;
use super::large::{self, Encode, Part, Piece, Reply};
use super::methods::{Handler, METHODS, Method, streaming, unary};
use super::metrics::Counted;
use crate::backend::{Call, Messages, Result, errors};
use crate::proto::DESCRIPTORS;

pub(super) const JSON: &str = "application/json";

/// The method at a path, by its place in [`METHODS`].
pub(super) fn find(path: &str) -> Option<usize> {
    let path = ["/v3/", "/v3beta/", "/v3alpha/"].iter().find_map(|prefix| path.strip_prefix(prefix))?;
    // etcd has calls of leases under both.
    let path = path.strip_prefix("kv/").filter(|rest| rest.starts_with("lease/")).unwrap_or(path);
    METHODS.iter().position(|method| method.gateway_path == path)
}

pub(super) fn descriptor(method: &Method) -> MethodDescriptor {
    static POOL: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("the generated descriptors are valid"));
    let service = POOL.get_service_by_name(method.service);
    service
        .and_then(|service| service.methods().find(|found| found.name() == method.name))
        .expect("every method has a descriptor")
}

pub(super) async fn answer(
    method: &Method,
    call: Call,
    body: Body,
    timeout: Option<Duration>,
    mut counted: Counted,
) -> Result<Response<Body>> {
    let (descriptor, deadline) = (descriptor(method), timeout.map(|timeout| Instant::now() + timeout));
    let requests = until(deadline, read_requests(&descriptor.input(), body, call.request_bytes())).await;
    let mut requests = requests.inspect_err(|status| counted.ends_with(status.code()))?.into_iter();
    let output = descriptor.output();
    match method.handler {
        Handler::Unary(handler) => {
            match until(deadline, unary(handler, call, requests.next().unwrap_or_default(), counted)).await? {
                Reply::Small(message) => Ok(whole(StatusCode::OK, JSON, to_json(&output, message)?)),
                Reply::Large(parts, reserved) => {
                    let mut pieces = VecDeque::new();
                    add_object(&output, parts, &mut pieces)?;
                    // An error aborts the response, which leaves the JSON incomplete.
                    let frames = large::frames(pieces, reserved).map_ok(Frame::data);
                    Ok(response(StatusCode::OK, JSON, Body::new(StreamBody::new(frames))))
                }
            }
        }
        Handler::Streaming(handler) => {
            let place = call.client.count_watch().map_err(|why| errors::own(Code::ResourceExhausted, why))?;
            let answers = streaming(handler, call, stream::iter(requests.map(Ok)).boxed(), counted);
            let next = move |mut answers: Messages<Bytes>| async move {
                Result::Ok(until(deadline, answers.try_next()).await?.map(|answer| (answer, answers)))
            };
            let mut answers = stream::try_unfold(answers, next).fuse().boxed();
            // Clients look for an error of the first message in the status.
            let first = answers.next().await;
            let status = first.as_ref().and_then(|first| first.as_ref().err()).map_or(StatusCode::OK, http_status);
            let lines = stream::iter(first).chain(answers).map(move |answer| {
                let _held = &place;
                Ok::<_, Status>(Frame::data(line(answer.and_then(|answer| to_json(&output, answer)))))
            });
            Ok(response(status, JSON, Body::new(StreamBody::new(lines))))
        }
    }
}

async fn read_requests(kind: &MessageDescriptor, body: Body, request_bytes: usize) -> Result<Vec<Bytes>> {
    // Base64 makes bytes a third longer.
    let body = Limited::new(body, (request_bytes + OVERHEAD_BYTES) / 3 * 4).collect().await;
    let body =
        body.map_err(|error| error.downcast::<Status>().map_or_else(|_| errors::TOO_LARGE.into(), |status| *status))?;
    super::json::parse(kind, &body.to_bytes())
}

/// Fails with `DeadlineExceeded` if `work` has not completed by the deadline.
async fn until<T>(deadline: Option<Instant>, work: impl Future<Output = Result<T>>) -> Result<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await.unwrap_or_else(|_| Err(deadline_exceeded())),
        None => work.await,
    }
}

fn to_json(kind: &MessageDescriptor, message: Bytes) -> Result<Vec<u8>> {
    let message = DynamicMessage::decode(kind.clone(), message).map_err(|error| errors::own(Code::Internal, error))?;
    let (mut json, options) =
        (serde_json::Serializer::new(Vec::new()), SerializeOptions::new().use_proto_field_name(true));
    message.serialize_with_options(&mut json, &options).map_err(|error| errors::own(Code::Internal, error))?;
    Ok(json.into_inner())
}

/// Adds the JSON of a large message to `pieces`. Empty lists are omitted, as in [`to_json`].
fn add_object(kind: &MessageDescriptor, parts: Vec<Part>, pieces: &mut VecDeque<Piece>) -> Result<()> {
    let text = |text: &'static str| Piece::Bytes(text.into());
    let mut comma = commas();
    pieces.push_back(text("{"));
    for part in parts {
        let (Part::Records(number, _) | Part::Messages(number, _)) = part else {
            if let Part::Fields(fields) = part
                && !fields.is_empty()
            {
                let object = Bytes::from(to_json(kind, fields)?);
                pieces.extend([text(comma()), Piece::Bytes(object.slice(1..object.len() - 1))]);
            }
            continue;
        };
        let field = kind.get_field(number).ok_or_else(errors::unexpected)?;
        let element = field.kind().as_message().cloned().ok_or_else(errors::unexpected)?;
        let (open, close) = if field.is_list() { ("[", "]") } else { ("", "") };
        let mut name = || Piece::Bytes(format!("{}\"{}\":{open}", comma(), field.name()).into());
        match part {
            Part::Records(_, list) if list.len > 0 => {
                pieces.extend([name(), Piece::Records(list.records, records_to_json(element))]);
            }
            Part::Messages(_, messages) if !messages.is_empty() => {
                pieces.push_back(name());
                let mut comma = commas();
                for message in messages {
                    pieces.push_back(text(comma()));
                    add_object(&element, message, pieces)?;
                }
            }
            _ => continue,
        }
        pieces.push_back(text(close));
    }
    pieces.push_back(text("}"));
    Ok(())
}

fn records_to_json(kind: MessageDescriptor) -> Encode {
    let mut comma = commas();
    Box::new(move |records| {
        let mut json = Vec::new();
        for record in records {
            json.extend_from_slice(comma().as_bytes());
            json.append(&mut to_json(&kind, record.encode_to_vec().into())?);
        }
        Ok([json.into(), Bytes::new()])
    })
}

/// Returns the separator to write before each element of a list.
fn commas() -> impl FnMut() -> &'static str {
    let mut next = "";
    move || std::mem::replace(&mut next, ",")
}

fn line(answer: Result<Vec<u8>>) -> Bytes {
    match answer {
        Ok(json) => [b"{\"result\":", &json[..], b"}\n"].concat().into(),
        Err(status) => {
            let (code, http, message) = (status.code() as i32, http_status(&status), status.message());
            let error = json!({
                "grpc_code": code, "http_code": http.as_u16(), "message": message, "http_status": http.canonical_reason()
            });
            format!("{}\n", json!({ "error": error })).into()
        }
    }
}

pub(super) fn error(status: &Status) -> Response<Body> {
    // In etcd's order of fields, which scripts match.
    let (text, code) = (json!(status.message()), status.code() as i32);
    whole(http_status(status), JSON, format!(r#"{{"error":{text},"message":{text},"code":{code}}}"#))
}

fn http_status(status: &Status) -> StatusCode {
    match status.code() {
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

pub(super) fn whole(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    response(status, kind, Body::new(Full::new(body.into())))
}

fn response(status: StatusCode, kind: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_methods_agrees_with_the_proto_files() {
        for (place, method) in METHODS.iter().enumerate() {
            assert_eq!(
                descriptor(method).is_server_streaming(),
                matches!(method.handler, Handler::Streaming(_)),
                "{}",
                method.name
            );
            assert_eq!(find(&format!("/v3/{}", method.gateway_path)), Some(place));
        }
        let described: usize =
            descriptor(&METHODS[0]).parent_pool().services().map(|service| service.methods().len()).sum();
        assert_eq!(described, METHODS.len());
    }
}
