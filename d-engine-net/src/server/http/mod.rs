//! Answers HTTP on a node's ports: probes, scrapers, browsers. Read-only; the data are gRPC's business.
//!
//! hyper speaks HTTP/1.1 here; a request that comes by HTTP/2 arrives through the gRPC server. [`routes`] has what is answered.

mod answer;
mod routes;
mod ui;

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_core::command::AccessError;
use http_body_util::Full;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{HeaderMap, Method, Request, Response, StatusCode, header};
use hyper_util::rt::{TokioIo, TokioTimer};
use tonic::{Code, Status};

use super::access::Gate;
use super::identity::{PeerIdentity, info};
use crate::api::{ClientError, Reason, ServerLimits};
use crate::server::limits::limited::Limits;
use crate::server::limits::partial::CALL_BYTES;
use crate::server::limits::unread::Reader;
use crate::server::listen::authority::ClientStream;
use crate::sync::{OnceAMinute, Phase, Stop};
use crate::wire::credentials::token_in;
use answer::text;

/// hyper takes no smaller buffer.
const BUFFER_LEN_MIN: usize = 8 << 10;

/// Answers HTTP requests. Cheap to clone.
#[derive(Clone)]
pub(super) struct Http {
    gate: Gate,
    limits: Arc<Limits>,
    stop: Stop,
    header_bytes: usize,
    receive_timeout: Duration,
    refusals: Arc<OnceAMinute>,
}

/// What a caller may ask for.
#[derive(Debug, Clone)]
pub(super) enum Allowed {
    /// Everything: the port was opened for callers without certificate and token.
    All,
    /// What needs no token; the rest with one, while access control is on.
    ByToken,
    /// Whether the node is well, because its connection is refused for this reason.
    Health(Status),
}

impl Http {
    pub(super) fn new(gate: Gate, limits: Arc<Limits>, stop: Stop, allowed: &ServerLimits) -> Self {
        let header_bytes = allowed.header_bytes as usize;
        let (receive_timeout, refusals) = (allowed.receive_timeout, Arc::default());
        Self { gate, limits, stop, header_bytes, receive_timeout, refusals }
    }

    /// Logs that a client gets no answer as long as it is set up as it is. Probes get theirs, and are not noted.
    pub(super) fn note_refused(&self, from: SocketAddr, why: &Status) {
        if why.code() == Code::FailedPrecondition && self.refusals.is_due() {
            tracing::warn!(%from, "rejected a client: {}", why.message());
        }
    }

    /// Bytes of a request's headers, at most.
    pub(super) fn header_bytes(&self) -> usize {
        self.header_bytes
    }

    /// Serves HTTP/1.1 until the connection or the server ends. A client that sends or reads too slowly is cut off.
    pub(super) async fn serve(&self, stream: ClientStream, allowed: &Allowed) {
        let reader = Arc::clone(stream.reader());
        let answer = service_fn(|request: Request<hyper::body::Incoming>| {
            let (head, _body) = request.into_parts();
            let reader = Arc::clone(&reader);
            async move { Ok::<_, Infallible>(self.answer(&head, allowed, &reader).await) }
        });
        let mut server = self.http1(&stream);
        server
            // Scripts end their side once they have asked.
            .half_close(true)
            .keep_alive(!matches!(allowed, Allowed::Health(_)));
        let mut connection = pin!(server.serve_connection(TokioIo::new(stream), answer));
        let (mut stopping, mut ending) = (self.stop.clone(), self.stop.clone());
        // An error: the client has gone, is too slow, or speaks something else, which hyper has told it.
        tokio::select! {
            _ = connection.as_mut() => return,
            () = stopping.reached(Phase::Stopping) => connection.as_mut().graceful_shutdown(),
        }
        tokio::select! {
            _ = connection => {}
            () = ending.reached(Phase::Ending) => {}
        }
    }

    /// A server of HTTP/1.1 for this connection, within the limits.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has TCP_USER_TIMEOUT"))]
    pub(super) fn http1(&self, stream: &ClientStream) -> http1::Builder {
        // Responses fit in the socket's buffers, and must not stay there forever if the client does not read them.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(stream.socket()).set_tcp_user_timeout(Some(self.receive_timeout));
        let mut server = http1::Builder::new();
        server
            .timer(TokioTimer::new())
            .header_read_timeout(self.receive_timeout)
            .max_header_size(self.header_bytes)
            .max_buf_size(self.header_bytes.max(BUFFER_LEN_MIN));
        server
    }

    /// Answers a request that came by HTTP/2 and is for no gRPC service of this node.
    pub(super) fn answer_http2(&self, head: Parts) -> impl Future<Output = Response<Full<Bytes>>> + Send + use<> {
        let this = self.clone();
        async move {
            if is_grpc(&head.headers) {
                let why =
                    format!("unknown method {}; use server reflection to list the available methods", head.uri.path());
                return Status::unimplemented(why).into_http();
            }
            let Some(info) = info(&head.extensions) else { return Response::default() };
            let allowed = if info.identity == PeerIdentity::Node { Allowed::All } else { Allowed::ByToken };
            this.answer(&head, &allowed, &info.reader).await
        }
    }

    /// Answers a request; its body is not read.
    pub(super) async fn answer(&self, head: &Parts, allowed: &Allowed, reader: &Arc<Reader>) -> Response<Full<Bytes>> {
        let mut answer = match self.limits.rates.take(Some(reader.address().ip())) {
            Ok(()) => self.answer_path(head, allowed, reader.address()).await,
            Err(why) => text(StatusCode::TOO_MANY_REQUESTS, why),
        };
        let len = answer.body().len();
        let headers = answer.headers_mut();
        headers.insert(header::CONTENT_LENGTH, len.into());
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        answer.map(|body| match head.method {
            Method::HEAD => Full::default(),
            _ => Full::new(reader.count(body, CALL_BYTES)),
        })
    }

    async fn answer_path(&self, head: &Parts, allowed: &Allowed, from: SocketAddr) -> Response<Bytes> {
        let path = head.uri.path();
        let route = routes::find(path);
        if let Allowed::Health(why) = allowed
            && !route.is_some_and(|route| route.is_health)
        {
            self.note_refused(from, why);
            return refuse(why);
        }
        if route.is_none() && path != "/" {
            return text(
                StatusCode::NOT_FOUND,
                format!("{path} was not found. Available endpoints:\n\n{}", routes::list()),
            );
        }
        if head.method != Method::GET && head.method != Method::HEAD {
            let mut refused = text(StatusCode::METHOD_NOT_ALLOWED, format!("{path} supports only GET and HEAD"));
            refused.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
            return refused;
        }
        match (route, allowed) {
            (Some(route), _) if route.is_health => {}
            (Some(_), Allowed::ByToken) => {
                if let Err(error) = self.gate.check_token(token_in(&head.headers)).await {
                    return refuse_caller(&error, &head.headers);
                }
            }
            _ => {}
        }
        match route {
            Some(route) => (route.answer)(&**self.gate.node()).await,
            None => answer::index(&head.headers),
        }
    }
}

/// Whether a request is a gRPC call.
pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Gives the reason for which a connection is refused.
fn refuse(why: &Status) -> Response<Bytes> {
    let is_lasting = why.code() == Code::FailedPrecondition;
    let code = if is_lasting { StatusCode::FORBIDDEN } else { StatusCode::SERVICE_UNAVAILABLE };
    text(code, why.message())
}

/// Says how to give a token. A browser that opens a path asks its user for one; the page `/ui` does so itself.
fn refuse_caller(error: &ClientError, headers: &HeaderMap) -> Response<Bytes> {
    let why = match error {
        ClientError::Rejected { why: Reason::Access(AccessError::NoToken) } => "access control is on".to_owned(),
        ClientError::Rejected { why: Reason::Access(why) } => why.cause(),
        _ => return text(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    };
    let how = "send a user's token as `Authorization: Bearer TOKEN`, or as the basic auth password with any user name";
    let mut refused = text(StatusCode::UNAUTHORIZED, format!("{why}; {how}"));
    let ask = HeaderValue::from_static(match answer::takes_html(headers) {
        true => "Basic realm=\"d-engine: enter a token as the password\", charset=\"UTF-8\"",
        false => "Bearer",
    });
    refused.headers_mut().insert(header::WWW_AUTHENTICATE, ask);
    refused
}
