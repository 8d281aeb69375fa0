//! A port for clients of another protocol, with the node's limits, TLS and access control.
//!
//! d-engine-etcd builds on it. It shows tonic's types, and is no part of the stable interface.

mod connection;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::{Request, Response};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::body::Body;

use super::accept::{PAUSE, admit};
use super::descriptors::{Undecided, UndecidedPlace, room_for};
use crate::api::{NodeService, Result, ServerLimits};
use crate::server::ANSWER_GRACE;
use crate::server::access::Gate;
pub use crate::server::access::{Door, Proof};
use crate::server::grpc::health::{Health, health};
use crate::server::http::Http;
use crate::server::identity::PeerInfo;
use crate::server::limits::limited::Limits;
use crate::server::limits::quota::Quota;
use crate::sync::{OnceAMinute, Phase, Stop};
use crate::tls::NodeTls;
pub use crate::tls::{read_certificates, read_identity};
pub use crate::traffic::CODES;

/// How often, and how long, a large response looks for room.
const ROOM_INTERVAL: Duration = Duration::from_millis(2);
const ROOM_TIMEOUT: Duration = Duration::from_secs(5);

/// Answers the requests of a port.
pub trait Protocol: Send + Sync + 'static {
    /// Whether calls of this gRPC method last as long as the client likes. They count as watches.
    fn is_lasting(&self, path: &str) -> bool;

    /// Answers a gRPC call.
    fn grpc(&self, client: Arc<PortClient>, request: Request<Body>) -> BoxFuture<'static, Response<Body>>;

    /// Answers any other HTTP request.
    fn http(&self, client: Arc<PortClient>, request: Request<Body>) -> BoxFuture<'static, Response<Body>>;
}

/// The other end of one connection.
pub struct PortClient {
    port: Arc<Port>,
    info: PeerInfo,
    common_name: Option<Arc<str>>,
}

impl PortClient {
    /// The node as this client may use it.
    pub fn door(&self, proof: Proof) -> Door {
        self.port.gate.door_for(proof)
    }

    /// The common name in its certificate.
    pub fn common_name(&self) -> Option<Arc<str>> {
        self.common_name.clone()
    }

    /// Counts one watch until the result is dropped.
    ///
    /// # Errors
    /// `Unavailable` with the limit that is reached.
    pub fn count_watch(&self) -> Result<Box<dyn Send + Sync>> {
        Ok(Box::new(self.port.limits.enter(self.info.reader.address())?))
    }

    /// Bytes of one response, at most: at twice `limits.max_unread_bytes` connections are closed.
    pub fn response_bytes_max(&self) -> usize {
        self.port.allowed.unread_bytes / 4 * 7
    }

    /// Waits until clients have read enough for a large response to fit the limit of unread answers; else fast readers would have
    /// their connections closed. Then makes the response, which counts as unread from there on.
    pub async fn large_response(&self, bytes: usize, encode: impl FnOnce() -> Vec<u8>) -> Bytes {
        let limit = self.port.allowed.unread_bytes;
        let _turn = self.port.large_response.acquire().await;
        let room = async {
            while self.port.limits.readers.bytes() > limit.saturating_sub(bytes).max(limit / 8) {
                sleep(ROOM_INTERVAL).await;
            }
        };
        // An error: a client does not read. Exceeding the limit closes its connection.
        let _ = timeout(ROOM_TIMEOUT, room).await;
        self.info.reader.count(encode().into(), 0)
    }

    /// Bytes that the port has received from all clients, and sent to them.
    pub fn port_bytes(&self) -> (u64, u64) {
        let traffic = &self.port.limits.traffic;
        (traffic.from_clients.get(), traffic.to_clients.get())
    }
}

struct Port {
    protocol: Box<dyn Protocol>,
    tls: Option<NodeTls>,
    gate: Gate,
    allowed: ServerLimits,
    limits: Arc<Limits>,
    http: Http,
    health: Health,
    stop: Stop,
    refusals: OnceAMinute,
    /// Large responses take turns.
    large_response: Semaphore,
}

/// Serves `protocol` until `shutdown` completes; requests in flight then have half a second. Dropping the future stops everything.
// Boxed so that the server is compiled in this crate, and not again in the caller's.
#[inline(never)]
pub fn serve(
    listener: TcpListener,
    tls: Option<NodeTls>,
    node: Arc<dyn NodeService>,
    protocol: Box<dyn Protocol>,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(run(listener, tls, node, protocol, shutdown))
}

async fn run(
    listener: TcpListener,
    tls: Option<NodeTls>,
    node: Arc<dyn NodeService>,
    protocol: Box<dyn Protocol>,
    shutdown: BoxFuture<'static, ()>,
) {
    let (phase, stop) = Stop::channel();
    let allowed = node.limits();
    let limits = Limits::new(&allowed, &Arc::default());
    let health = health(&node, &limits, &stop);
    let gate = Gate::new(node);
    let http = Http::new(gate.clone(), Arc::clone(&limits), stop.clone(), &allowed);
    let mut tasks = JoinSet::new();
    if let Some(tls) = &tls {
        tasks.spawn(tls.clone().keep_current());
    }
    let port = Arc::new(Port {
        protocol,
        tls,
        gate,
        allowed,
        limits,
        http,
        health,
        stop,
        refusals: OnceAMinute::default(),
        large_response: Semaphore::new(1),
    });
    let mut connections = JoinSet::new();
    tokio::select! {
        () = shutdown => {}
        () = accept(listener, &port, &mut connections) => {}
        never = port.limits.partials.refuse_slow_ones() => match never {},
    }
    phase.send_replace(Phase::Stopping);
    // An error: some streams go on, and are cut off next.
    let _ = timeout(ANSWER_GRACE, async { while connections.join_next().await.is_some() {} }).await;
    connections.shutdown().await;
    tasks.shutdown().await;
}

/// Never returns.
async fn accept(listener: TcpListener, port: &Arc<Port>, connections: &mut JoinSet<()>) {
    let quota = Quota::new(port.allowed.connections, port.allowed.connections_per_address);
    let mut refused = Undecided::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok((socket, from)) = listener.accept().await else {
            // No file descriptor is free, or the other side has closed the connection already.
            sleep(PAUSE).await;
            continue;
        };
        let admitted = admit(&port.refusals, from.ip(), false, room_for(&socket), quota.enter(from.ip()));
        let mut place = if admitted.is_ok() { None } else { Some(refused.admit().await) };
        let port = Arc::clone(port);
        connections.spawn(async move {
            tokio::select! {
                () = UndecidedPlace::is_needed(&mut place) => {}
                () = connection::serve(port, socket, from, admitted) => {}
            }
        });
    }
}
