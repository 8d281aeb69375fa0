//! Remembers which of a host name's addresses one caller dials first.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use crate::sync::lock;
use crate::wire::names::Names;

/// A caller's position among the addresses of one `host:port`. Clones share the position.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) names: &'static Names,
    start: Arc<Mutex<Start>>,
}

/// Where dialling starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// In the order of [`Names`].
    Anywhere,
    /// At this address, if the name still has it.
    At(SocketAddr),
    /// At the successor of this address, which is tried last.
    After(SocketAddr),
    /// At this address and no other.
    Only(SocketAddr),
}

impl Default for Route {
    fn default() -> Self {
        Self::new(Names::of_system(), Start::Anywhere)
    }
}

impl Route {
    pub(crate) fn new(names: &'static Names, start: Start) -> Self {
        Self { names, start: Arc::new(Mutex::new(start)) }
    }

    pub(crate) fn start(&self) -> Start {
        *lock(&self.start)
    }

    /// Returns the address in use, if there is one.
    pub(crate) fn current(&self) -> Option<SocketAddr> {
        match self.start() {
            Start::At(address) | Start::Only(address) => Some(address),
            Start::Anywhere | Start::After(_) => None,
        }
    }

    /// Records that `address` is in use.
    pub(crate) fn settle(&self, address: SocketAddr) {
        let mut start = lock(&self.start);
        if !matches!(*start, Start::Only(_)) {
            *start = Start::At(address);
        }
    }

    /// Makes the next connection start at another address, because the one in use has failed.
    pub(crate) fn advance(&self) {
        let mut start = lock(&self.start);
        if let Start::At(address) = *start {
            *start = Start::After(address);
        }
    }
}

impl Start {
    /// Puts the addresses of a name in the order in which they are dialled.
    pub(crate) fn arrange(self, addresses: &mut [SocketAddr]) {
        match self {
            Self::Anywhere | Self::Only(_) => {}
            Self::At(first) => addresses.sort_by_key(|address| *address != first),
            // A resolver may shuffle its results, so only a sorted cycle is sure to visit every address.
            Self::After(last) => addresses.sort_by_key(|address| (*address <= last, *address)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advancing_visits_every_address_however_the_resolver_orders_them() {
        let mut addresses: Vec<_> = (1..=5).map(|host| SocketAddr::from(([10, 0, 0, host], 1))).collect();
        let (route, mut random, mut visited) = (Route::default(), fastrand::Rng::with_seed(1), Vec::new());
        for _ in 0..addresses.len() {
            random.shuffle(&mut addresses);
            route.start().arrange(&mut addresses);
            assert!(!visited.contains(&addresses[0]), "{} after {visited:?}", addresses[0]);
            visited.push(addresses[0]);
            route.settle(addresses[0]);
            route.advance();
        }
    }
}
