//! Serves peers and clients on one port, and optionally HTTP/1.1 on a second one.

mod grpc;
mod http;
mod identity;
mod limits;
mod listen;

use std::future::Future;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::net::TcpListener;

use crate::api::NodeService;
use crate::network::Incoming;
use crate::peers::Peers;
pub use identity::PeerIdentity;
pub use listen::protocol as port;
use listen::protocol::ListenSocket;
use listen::{Server, Serves};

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
    node: Option<ListenSocket>,
    supplied: Option<Incoming>,
    http: Option<ListenSocket>,
}

impl Listeners {
    /// Serves a port, an application's streams, or both. Returns `None` if there is neither.
    #[doc(hidden)]
    pub fn any(node: Option<ListenSocket>, supplied: Option<Incoming>) -> Option<Self> {
        (node.is_some() || supplied.is_some()).then_some(Self { node, supplied, http: None })
    }

    /// A second port, for HTTP/1.1 without TLS and without tokens: for probes and scrapers that have neither.
    #[must_use]
    pub fn with_http(self, http: TcpListener) -> Self {
        self.with_http_on(http.into())
    }

    /// Like [`with_http`](Self::with_http), on a `ListenSocket`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_http_on(self, http: ListenSocket) -> Self {
        Self { http: Some(http), ..self }
    }

    /// [`serve`], boxed so that the server is compiled in this crate and not in every crate that awaits it.
    #[inline(never)]
    fn serve(
        self,
        service: Arc<dyn NodeService>,
        peers: &Peers,
        shutdown: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        let mut server = Server::new(service, &peers.shared().traffic);
        if let Some(node) = self.node {
            server.listen(node, peers.shared().tls.clone(), server.node_services(peers));
        }
        if let Some(streams) = self.supplied {
            server.receive(streams, server.node_services(peers));
        }
        if let Some(http) = self.http {
            server.listen(http, None, Serves::Http);
        }
        Box::pin(server.run(shutdown))
    }
}

impl From<TcpListener> for Listeners {
    fn from(node: TcpListener) -> Self {
        Self { node: Some(node.into()), supplied: None, http: None }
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
    let serving = listeners.into().serve(service, &peers, Box::pin(shutdown));
    serving.await;
    Ok(())
}
