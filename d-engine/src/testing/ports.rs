//! The loopback ports on which the nodes of a test cluster serve clients.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::pin::pin;
use std::sync::{Arc, Mutex};

use d_engine_api::{Hello, NodeService};
use d_engine_net::{Client, ClientOptions, Peers, serve};
use d_engine_raft::NodeId;
use futures_util::future::select;
use tokio::sync::watch;

use super::builder::address;
use super::{Cluster, LOOK, TestError};
use crate::util::sync::lock;

/// The ports of all nodes. There are none until the first client is created.
pub(super) type Ports = Arc<Mutex<BTreeMap<NodeId, Port>>>;

/// A node's port, which keeps its address while the node is down. Dropping it closes the port.
pub(super) struct Port {
    address: String,
    node: watch::Sender<Option<Arc<dyn NodeService>>>,
}

impl Cluster {
    /// Returns a new client for this cluster, which follows the leader through kills and restarts.
    ///
    /// The client connects over loopback TCP, so its requests take the same path as in production, including sessions and access
    /// control. Killing a node closes its connections. Network faults affect only the links between nodes. The request timeout is the
    /// cluster's [`timeout`](super::ClusterBuilder::timeout).
    ///
    /// # Errors
    /// Fails if a loopback port cannot be opened.
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    pub fn client(&self) -> Result<Client, TestError> {
        let endpoints = self.ids().into_iter().map(|id| self.open_port(id)).collect::<Result<Vec<_>, _>>()?;
        let client = Client::with_options(endpoints, ClientOptions::default().timeout(self.options.timeout));
        let client = client.map_err(|source| TestError::Call { doing: "creating a client".into(), source })?;
        let ports = Arc::downgrade(&self.ports);
        Ok(client.translating(move |member| {
            let ports = ports.upgrade()?;
            lock(&ports).iter().find(|(id, _)| address(**id) == member).map(|(_, port)| port.address.clone())
        }))
    }

    /// Connects the port of node `id` to the node that has just started, or disconnects it from the one that has stopped.
    pub(super) fn update_port(&self, id: NodeId) -> Result<(), TestError> {
        if lock(&self.ports).is_empty() {
            return Ok(());
        }
        self.open_port(id)?;
        let service = self.node(id).ok().map(|node| node.service());
        if let Some(port) = lock(&self.ports).get(&id) {
            port.node.send_replace(service);
        }
        Ok(())
    }

    /// Opens the port of node `id` unless it is open, and returns its address.
    fn open_port(&self, id: NodeId) -> Result<String, TestError> {
        if let Some(port) = lock(&self.ports).get(&id) {
            return Ok(port.address.clone());
        }
        let service = self.node(id).ok().map(|node| node.service());
        let port = Port::open(id, service).map_err(|source| TestError::Port { node: id, source })?;
        Ok(lock(&self.ports).entry(id).or_insert(port).address.clone())
    }
}

impl Port {
    fn open(id: NodeId, service: Option<Arc<dyn NodeService>>) -> io::Result<Self> {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.set_nonblocking(true)?;
        let address = socket.local_addr()?.to_string();
        let (node, mut changes) = watch::channel(service);
        tokio::spawn(async move {
            while changes.has_changed().is_ok() {
                let service = changes.borrow_and_update().clone();
                select(pin!(changes.changed()), pin!(serve_port(id, &socket, service))).await;
            }
        });
        Ok(Self { address, node })
    }
}

/// Serves clients, or closes every connection at once while the node is down.
async fn serve_port(id: NodeId, socket: &TcpListener, service: Option<Arc<dyn NodeService>>) {
    let listener = match socket.try_clone().and_then(tokio::net::TcpListener::from_std) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::warn!(node = id, %error, "cannot serve clients; will retry");
            return tokio::time::sleep(LOOK).await;
        }
    };
    let Some(service) = service else {
        while listener.accept().await.is_ok() {}
        return tokio::time::sleep(LOOK).await;
    };
    // No peer connects to this port.
    let (_hello, hello) = watch::channel(Hello::new(id, 0));
    let peers = Arc::new(Peers::start(hello, Arc::new(|_| ())));
    let _ = serve(listener, service, peers, std::future::pending()).await;
}
