//! One connection of the port: handshake, version of HTTP, and the limits of each request.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Map};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::server::Connected as _;

use super::{Port, PortClient};
use crate::server::grpc::health::is_for_health;
use crate::server::http::{Allowed, is_grpc};
use crate::server::identity::PeerIdentity;
use crate::server::limits::limited::{Incoming, Lasting, Outgoing};
use crate::server::limits::quota::Place;
use crate::server::listen::authority::ClientStream;
use crate::server::listen::caller::{Client, client, first_byte, refuse_handshake};
use crate::server::listen::http2::Http2;
use crate::server::listen::refusal::refuse_http2;
use crate::sync::Phase;
use crate::tls::{self, Stream, Unsecured};
use crate::wire::convert::{lasting_refusal, refusal};
use crate::wire::frame::send_last;

/// Calls that a client may cancel before the node has seen them. Programs in Go cancel hundreds at once with one context.
const EARLY_RESETS_MAX: usize = 1_024;

/// Serves the connection, or refuses its calls with the reason.
pub(super) async fn serve(
    port: Arc<Port>,
    socket: TcpStream,
    from: SocketAddr,
    admitted: Result<Option<Place<IpAddr>>, &'static str>,
) {
    let Some((client, common_name)) = identify(&port, socket, from).await else { return };
    let Client { stream, identity, is_http2, begun, objection } = client;
    let objection = objection.or(admitted.as_ref().err().map(|why| refusal(why)));
    let stream = ClientStream::new(stream, identity, port.limits.readers.connect(from), admitted.unwrap_or_default());
    let stream = stream.begun(begun, is_http2).with_any_authority();
    let client = Arc::new(PortClient { port: Arc::clone(&port), info: stream.connect_info(), common_name });
    let answer = move |request| answer(Arc::clone(&client), request);
    let mut stop = port.stop.clone();
    // An error of a connection: the client has gone, is too slow, or speaks something else.
    match (objection, is_http2) {
        (Some(why), true) => refuse_http2(stream, why, &port.http, &port.health, stop).await,
        (Some(why), false) => port.http.serve(stream, &Allowed::Health(why)).await,
        (None, true) => {
            let mut http2 = Http2::new(&**port.gate.node(), &port.allowed);
            http2.builder.max_pending_accept_reset_streams(EARLY_RESETS_MAX);
            http2.serve(stream, stop, |path| !port.protocol.is_lasting(path), answer).await;
        }
        (None, false) => {
            let answer = service_fn(|request: Request<hyper::body::Incoming>| answer(request.map(Body::new)));
            let mut connection = pin!(port.http.http1(&stream).serve_connection(TokioIo::new(stream), answer));
            tokio::select! {
                _ = connection.as_mut() => return,
                () = stop.reached(Phase::Stopping) => connection.as_mut().graceful_shutdown(),
            }
            let _ = connection.await;
        }
    }
}

/// The client, and the common name of its certificate; `None`: the connection has ended.
async fn identify(port: &Port, socket: TcpStream, from: SocketAddr) -> Option<(Client, Option<Arc<str>>)> {
    const PLAIN: &str = "this port requires TLS; use https:// and specify the CA that signed the server's certificate";
    const NAMELESS: &str = "this port requires a client certificate; specify a certificate and its key";
    // Without this option, small responses wait until the ones before are acknowledged.
    socket.set_nodelay(true).ok()?;
    let warn = |why: &str| {
        if port.refusals.is_due() {
            tracing::warn!(%from, "TLS handshake with a client failed: {why}");
        }
    };
    if first_byte(&socket).await? != tls::HANDSHAKE {
        let objection = port.tls.as_ref().map(|_| lasting_refusal(PLAIN));
        return Some((Client { objection, ..client(Stream::Plain(socket), PeerIdentity::Plain).await? }, None));
    }
    let Some(tls) = &port.tls else {
        warn("TLS is not configured on this port");
        refuse_handshake(socket).await;
        return None;
    };
    match tls.accept(socket).await {
        Ok(secured) => {
            let (name, objection) =
                (secured.common_name(), secured.lacks_certificate.then(|| lasting_refusal(NAMELESS)));
            let client = client(Stream::Tls(Box::new(secured.stream)), PeerIdentity::Client).await?;
            Some((Client { objection, ..client }, name.map(Arc::from)))
        }
        Err(Unsecured { why, socket }) => {
            warn(&why);
            let (reader, writer) = tokio::io::split(socket?);
            send_last(reader, writer, &[]).await;
            None
        }
    }
}

async fn answer(client: Arc<PortClient>, mut request: Request<Body>) -> Result<Response<Outgoing>, Infallible> {
    let port = &*client.port;
    if is_grpc(request.headers()) {
        request.extensions_mut().insert(client.info.clone());
        if is_for_health(request.uri().path()) {
            return port.health.clone().call(request).await;
        }
        let lasting = if port.protocol.is_lasting(request.uri().path()) { Lasting::Both } else { Lasting::Neither };
        return port.limits.guard(lasting, Calls(&client)).call(request).await;
    }
    let response = match port.limits.rates.take(Some(client.info.reader.address().ip())) {
        Ok(()) => {
            let request = request.map(|body| Body::new(Incoming::unframed(body, Arc::clone(&port.limits))));
            port.protocol.http(Arc::clone(&client), request).await
        }
        Err(why) => {
            let mut refused = Response::new(Body::new(why));
            *refused.status_mut() = StatusCode::TOO_MANY_REQUESTS;
            refused
        }
    };
    Ok(response.map(|body| Outgoing::unframed(body, Arc::clone(&client.info.reader))))
}

/// The protocol's gRPC methods, as the limits call a service.
struct Calls<'a>(&'a Arc<PortClient>);

impl Service<Request<Incoming>> for Calls<'_> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Map<BoxFuture<'static, Response<Body>>, fn(Response<Body>) -> Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        self.0.port.protocol.grpc(Arc::clone(self.0), request.map(Body::new)).map(Ok)
    }
}
