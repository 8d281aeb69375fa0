//! Keeps the etcd port closed while the node is unavailable.
//!
//! etcd's clients spread their requests over every endpoint that accepts a connection, and do not retry a failed write.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use d_engine_net::port::ListenSocket;
use d_engine_net::{NodeTls, port};
use tokio::time::sleep;

use super::routes::Routes;
use crate::backend::Backend;

/// The pause after a failed attempt to reopen the port.
const BIND_INTERVAL: Duration = Duration::from_secs(1);

/// Serves the port whenever the node is available, until the server stops.
pub(super) async fn serve_while_available(
    listener: ListenSocket,
    address: SocketAddr,
    tls: Option<NodeTls>,
    backend: Arc<Backend>,
    routes: Routes,
) {
    let mut listener = Some(listener).filter(|_| *backend.node.watch_availability().borrow());
    while !*backend.stopping.borrow() {
        let socket = match listener.take() {
            Some(socket) => socket,
            None => tokio::select! {
                () = backend.stopped() => return,
                socket = reopen(&backend, address) => socket,
            },
        };
        let watched = Arc::clone(&backend);
        let closing = Box::pin(async move {
            tokio::select! {
                () = watched.stopped() => {}
                () = wait_for_availability(&watched, false) => {}
            }
        });
        port::serve_on(socket, tls.clone(), backend.node.service(), Box::new(routes.clone()), closing).await;
    }
}

async fn reopen(backend: &Backend, address: SocketAddr) -> ListenSocket {
    tracing::info!(%address, "the etcd port is closed until this node can serve requests");
    loop {
        wait_for_availability(backend, true).await;
        match ListenSocket::bind(address).await {
            Ok(socket) => {
                tracing::info!(%address, "the etcd port is open");
                return socket;
            }
            Err(error) => tracing::warn!(%address, %error, "cannot open the etcd port; retrying"),
        }
        sleep(BIND_INTERVAL).await;
    }
}

async fn wait_for_availability(backend: &Backend, wanted: bool) {
    // The backend keeps the node, and therefore the sender, alive.
    let _ = backend.node.watch_availability().wait_for(|is_available| *is_available == wanted).await;
}
