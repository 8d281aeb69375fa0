//! Serves peers and clients on one port, and HTTP/1.1 on a second one if there is one.

mod access;
mod grpc;
mod http;
mod identity;
mod limits;
mod listen;
mod response_size;

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::api::NodeService;
use crate::peers::Peers;
use crate::sync::{OnceAMinute, Phase, Stop};
use access::Gate;
use grpc::{health, services};
use http::Http;
pub use identity::PeerIdentity;
use limits::limited::Limits;
use listen::accept::{self, Acceptor};
use listen::descriptors::NodeAddresses;
pub use listen::port;

/// Time for requests in flight to be answered when the server stops.
const ANSWER_GRACE: Duration = Duration::from_millis(500);
/// Time for connections to end after that.
const END_GRACE: Duration = Duration::from_secs(2);

/// The server failed.
#[derive(Debug, thiserror::Error)]
#[error("the server on {address} failed: {why}")]
pub struct ServeError {
    address: String,
    why: String,
}

/// The ports of a node. One is enough: it takes peers, gRPC and HTTP.
#[derive(Debug)]
pub struct Listeners {
    node: TcpListener,
    http: Option<TcpListener>,
}

impl Listeners {
    /// A second port, for HTTP/1.1 without TLS and without tokens: for probes and scrapers that have neither.
    #[must_use]
    pub fn with_http(self, http: TcpListener) -> Self {
        Self { http: Some(http), ..self }
    }
}

impl From<TcpListener> for Listeners {
    fn from(node: TcpListener) -> Self {
        Self { node, http: None }
    }
}

/// Serves peers and clients on `listeners` until `shutdown` completes. Then requests in flight have half a second to be
/// answered, and every stream ends.
///
/// Dropping the future ends everything at once.
///
/// # Errors
/// None: a failed connection does not affect the others, and a failed accept is retried.
pub async fn serve(
    listeners: impl Into<Listeners>,
    service: Arc<dyn NodeService>,
    peers: Arc<Peers>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<(), ServeError> {
    boxed(listeners.into(), service, peers, Box::pin(shutdown)).await
}

/// Compiles the server in this crate. An unboxed future is compiled in every crate that awaits it.
#[inline(never)]
fn boxed(
    listeners: Listeners,
    service: Arc<dyn NodeService>,
    peers: Arc<Peers>,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), ServeError>> {
    Box::pin(run(listeners, service, peers, shutdown))
}

async fn run(
    listeners: Listeners,
    service: Arc<dyn NodeService>,
    peers: Arc<Peers>,
    shutdown: BoxFuture<'static, ()>,
) -> Result<(), ServeError> {
    let address =
        listeners.node.local_addr().map_or_else(|_| "an unknown address".to_owned(), |address| address.to_string());
    let (phase, stop) = Stop::channel();
    let (accepted, connections) = mpsc::channel(accept::QUEUE_MAX);
    let allowed = service.limits();
    let limits = Limits::new(&allowed, &peers.shared().traffic);
    let gate = Gate::new(Arc::clone(&service));
    let http = Http::new(gate.clone(), Arc::clone(&limits), stop.clone(), &allowed);
    let health = health::health(&service, &limits, &stop);
    let routes = services::routes(&gate, &peers, &stop, &allowed, &limits, &http, &health);
    let serving = services::serve(connections, routes, &*service, &allowed, stop.clone());
    let acceptor = Acceptor {
        peers: Arc::clone(peers.shared()),
        clients: accepted,
        http,
        health,
        readers: Arc::clone(&limits.readers),
        stop,
        nodes: NodeAddresses::default(),
        refusals: OnceAMinute::default(),
    };
    let accepting = accept::accept(listeners, acceptor, &allowed);
    let mut server = pin!(async {
        tokio::select! {
            _ = async { tokio::join!(serving, accepting) } => {}
            never = limits.partials.refuse_slow_ones() => match never {},
        }
    });
    tokio::select! {
        () = &mut server => return Ok(()),
        () = shutdown => {}
    }
    for (next, grace) in [(Phase::Stopping, ANSWER_GRACE), (Phase::Ending, END_GRACE)] {
        phase.send_replace(next);
        if timeout(grace, &mut server).await.is_ok() {
            return Ok(());
        }
    }
    tracing::warn!(%address, "dropping connections that did not close in time");
    Ok(())
}
