//! The connections to a client's endpoints. An endpoint whose host name has several addresses moves on from one that fails.

use std::sync::RwLock;

use d_engine_core::sync::{read_lock, write_lock};

use super::Connection;

/// One connection per endpoint, in the caller's order.
pub(super) struct Endpoints(RwLock<Vec<Connection>>);

impl Endpoints {
    pub(super) fn new(connections: Vec<Connection>) -> Self {
        Self(RwLock::new(connections))
    }

    pub(super) fn len(&self) -> usize {
        read_lock(&self.0).len()
    }

    pub(super) fn all(&self) -> Vec<Connection> {
        read_lock(&self.0).clone()
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        read_lock(&self.0).iter().map(|endpoint| endpoint.address().to_owned()).collect()
    }

    /// Returns the endpoint at `index`, which wraps around.
    pub(super) fn at(&self, index: usize) -> Connection {
        let endpoints = read_lock(&self.0);
        endpoints[index % endpoints.len()].clone()
    }

    pub(super) fn find(&self, address: &str) -> Option<Connection> {
        read_lock(&self.0).iter().find(|endpoint| endpoint.address() == address).cloned()
    }

    pub(super) fn contains(&self, connection: &Connection) -> bool {
        read_lock(&self.0).iter().any(|endpoint| endpoint.is(connection))
    }

    /// Moves every endpoint that leads to the same node as `failed` to its next address.
    pub(super) fn leave(&self, failed: &Connection) {
        write_lock(&self.0).iter_mut().for_each(|endpoint| endpoint.leave(failed));
    }
}
