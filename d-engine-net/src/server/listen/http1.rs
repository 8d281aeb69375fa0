//! Serves one HTTP/1.1 connection.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use socket2::{SockRef, TcpKeepalive};
use tonic::Status;
use tonic::body::Body;

use super::stream::ClientStream;
use super::{Shared, origin};
use crate::sync::Phase;

/// The smallest buffer that hyper accepts.
const BUFFER_LEN_MIN: usize = 8 << 10;
/// HTTP/1.1 has no pings, so TCP probes detect a client that vanishes during a watch.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Serves until the connection or the server ends. A client that sends or reads too slowly is disconnected.
///
/// Scripts close their side of the connection after the request, and still get the response. The exception is a request whose
/// path `waits` indefinitely, such as a watch or a lock: closing is the only way to cancel it.
pub(super) async fn serve<F, B>(
    shared: &Shared,
    mut stream: ClientStream,
    keep_alive: bool,
    waits: impl Fn(&str) -> bool,
    answer: impl Fn(Request<Body>) -> F,
) where
    F: Future<Output = Result<Response<B>, Infallible>>,
    B: http_body::Body<Data = Bytes, Error = Status> + 'static,
{
    let (header_bytes, receive_timeout) = (shared.allowed.header_bytes as usize, shared.allowed.receive_timeout);
    if let Some(socket) = stream.socket().map(SockRef::from) {
        let _ = socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(PROBE_INTERVAL).with_interval(PROBE_INTERVAL));
        // A response must not stay in the socket's buffer forever if the client does not read it.
        #[cfg(target_os = "linux")]
        let _ = socket.set_tcp_user_timeout(Some(receive_timeout));
    }
    let is_waiting = stream.fail_on_close();
    let hosts = stream.hosts;
    let service = service_fn(|request: Request<Incoming>| {
        is_waiting.store(waits(request.uri().path()), Ordering::Relaxed);
        origin::respond(origin::check(&request, hosts).map(|()| answer(request.map(Body::new))))
    });
    let connection = Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(receive_timeout)
        .max_header_size(header_bytes)
        .max_buf_size(header_bytes.max(BUFFER_LEN_MIN))
        .half_close(true)
        .keep_alive(keep_alive)
        .serve_connection(TokioIo::new(stream), service);
    let (mut connection, mut stop) = (pin!(connection), shared.stop.clone());
    // An error means that the client has gone, is too slow, or sent a malformed request, to which hyper has responded.
    tokio::select! {
        _ = connection.as_mut() => return,
        () = stop.reached(Phase::Stopping) => connection.as_mut().graceful_shutdown(),
    }
    tokio::select! {
        _ = connection => {}
        () = stop.reached(Phase::Ending) => {}
    }
}
