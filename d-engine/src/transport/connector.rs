//! Selects how a node connects to others: by plain TCP, by TLS, or through the application's network.

use d_engine_api::{Hello, Result};
use d_engine_net::network::Network;
use d_engine_net::{Client, ClientOptions, Connection, NodeTls, PeerSink, Peers};
use tokio::sync::watch;

use crate::{NodeConfig, StartupError};

pub(crate) struct Connector {
    /// With a network, this secures only the port for clients.
    pub(crate) tls: Option<NodeTls>,
    pub(super) network: Option<Network>,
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

    pub(super) fn connection(&self, address: &str) -> Connection {
        match (&self.network, &self.tls) {
            (Some(network), _) => Connection::over(network, address),
            (None, Some(tls)) => Connection::between_nodes(address, tls),
            (None, None) => Connection::of_node(address),
        }
    }

    pub(super) fn client(&self, addresses: Vec<String>, options: ClientOptions) -> Result<Client> {
        match (&self.network, &self.tls) {
            (Some(network), _) => Client::over(network, addresses, options),
            (None, Some(tls)) => Client::between_nodes(addresses, options, tls),
            (None, None) => Client::with_options(addresses, options).map(|client| client.of_node()),
        }
    }
}
