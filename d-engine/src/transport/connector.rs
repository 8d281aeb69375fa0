//! Selects how a node connects to others: by plain TCP, by TLS, or through the application's network.

use std::time::Duration;

use d_engine_api::{Hello, Result};
use d_engine_net::network::{DIAL_TIMEOUT, Network};
use d_engine_net::{Client, ClientOptions, Connection, NodeTls, PeerSink, Peers};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::{NodeConfig, StartupError};

/// A running node returns its status within this time.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Connector {
    /// With a network, this secures only the port for clients.
    pub(crate) tls: Option<NodeTls>,
    pub(crate) network: Option<Network>,
}

impl Connector {
    /// Reads the certificates that the configuration names.
    pub(crate) fn of(config: &NodeConfig) -> Result<Self, StartupError> {
        let tls = config.load_tls().map_err(|error| StartupError::Tls { why: error.to_string() })?;
        Ok(Self { tls, network: config.unlisted.network.clone() })
    }

    pub(crate) fn peers(&self, hello: watch::Receiver<Hello>, sink: PeerSink) -> Peers {
        let peers = match &self.tls {
            Some(tls) => Peers::secured(hello, sink, tls.clone()),
            None => Peers::start(hello, sink),
        };
        if let Some(network) = &self.network {
            peers.set_network(network);
        }
        peers
    }

    pub(crate) fn connection(&self, address: &str) -> Connection {
        match (&self.network, &self.tls) {
            (Some(network), _) => Connection::over(network, address),
            (None, Some(tls)) => Connection::between_nodes(address, tls),
            (None, None) => Connection::of_node(address),
        }
    }

    /// The deadline for a request for a node's status or report, which may first have to open its connection.
    pub(crate) fn status_deadline(&self) -> Instant {
        Instant::now() + STATUS_TIMEOUT + self.network.as_ref().map_or(Duration::ZERO, |_| DIAL_TIMEOUT)
    }

    pub(super) fn client(&self, addresses: Vec<String>, options: ClientOptions) -> Result<Client> {
        match (&self.network, &self.tls) {
            (Some(network), _) => Client::over(network, addresses, options),
            (None, Some(tls)) => Client::between_nodes(addresses, options, tls),
            (None, None) => Client::with_options(addresses, options).map(|client| client.of_node()),
        }
    }
}
