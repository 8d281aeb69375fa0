//! The addresses of peers, both configured and self-announced.

use std::collections::BTreeMap;

use super::outbound::Wanted;
use crate::wire::Hello;
use crate::wire::channel::host_and_port;

#[derive(Default)]
pub(super) struct Addresses {
    /// From this node's configuration and the membership.
    configured: BTreeMap<u64, Wanted>,
    /// From the Hello of each peer.
    announced: BTreeMap<u64, Announced>,
}

#[derive(PartialEq)]
struct Announced {
    address: String,
    incarnation: u128,
    /// The peer's operator has set it: it is tried before the configured ones.
    is_advertised: bool,
    /// The peer has a connection to this node.
    is_connected: bool,
    /// A newer membership than this node's lists the peer.
    is_successor: bool,
}

impl Addresses {
    pub(super) fn configure(&mut self, peers: BTreeMap<u64, Wanted>) {
        self.announced.retain(|node, announced| announced.is_connected || peers.contains_key(node));
        self.configured = peers;
    }

    /// The data directory that this node's membership has for `node`, if it is known.
    pub(super) fn incarnation_of(&self, node: u64) -> Option<u128> {
        self.configured.get(&node).map(|wanted| wanted.incarnation).filter(|incarnation| *incarnation != 0)
    }

    /// Whether `address` is the first one that is configured for `node`.
    pub(super) fn is_configured(&self, node: u64, address: &str) -> bool {
        let first = self.configured.get(&node).and_then(|wanted| wanted.addresses.first());
        first.is_some_and(|first| first.eq_ignore_ascii_case(host_and_port(address)))
    }

    /// Adds an address of a configured peer, until the next [`configure`](Self::configure). Returns whether it is new.
    pub(super) fn add(&mut self, node: u64, address: &str) -> bool {
        let address = host_and_port(address).to_owned();
        let lacking = self.configured.get_mut(&node).filter(|wanted| !wanted.addresses.contains(&address));
        lacking.map(|wanted| wanted.addresses.push(address)).is_some()
    }

    /// Remembers the address in a peer's Hello, and says whether anything about it is new.
    pub(super) fn announce(&mut self, hello: &Hello) -> bool {
        let Hello { node, incarnation, is_advertised, .. } = *hello;
        let address = host_and_port(&hello.address).to_owned();
        let is_successor = self.announced.get(&node).is_some_and(|it| it.is_successor && it.incarnation == incarnation);
        let announced = Announced { address, incarnation, is_advertised, is_connected: true, is_successor };
        let is_new = self.announced.get(&node) != Some(&announced);
        self.announced.insert(node, announced);
        is_new
    }

    /// Prefers the data directory that `node` has announced to the configured one, while it is connected.
    pub(super) fn prefer_announced(&mut self, node: u64) {
        self.announced.entry(node).and_modify(|announced| announced.is_successor = true);
    }

    /// A peer's connection to this node has ended. Says whether its address is dialled no more: the last address of a
    /// member is kept, since the member may come back there.
    pub(super) fn disconnected(&mut self, node: u64) -> bool {
        if let (Some(configured), Some(announced)) = (self.configured.get(&node), self.announced.get_mut(&node)) {
            (announced.is_connected, announced.is_successor) = (false, false);
            return !configured.is(announced.incarnation);
        }
        self.announced.remove(&node).is_some()
    }

    /// Every peer that this node connects to, with its addresses in the order in which they are tried.
    pub(super) fn to_dial(&self) -> BTreeMap<u64, Wanted> {
        let mut wanted = self.configured.clone();
        for (node, announced) in &self.announced {
            match wanted.get_mut(node) {
                Some(configured) if configured.is(announced.incarnation) => {
                    if announced.is_advertised {
                        configured.addresses.retain(|address| *address != announced.address);
                        configured.addresses.insert(0, announced.address.clone());
                    } else if !configured.addresses.contains(&announced.address) {
                        configured.addresses.push(announced.address.clone());
                    }
                }
                Some(configured) if announced.is_successor => {
                    configured.incarnation = announced.incarnation;
                    configured.addresses.retain(|address| *address != announced.address);
                    configured.addresses.insert(0, announced.address.clone());
                }
                // Another data directory uses a member's id. It may have replaced the member while this node was away, and lead
                // now: only by answering it can this node learn that. The link prefers the member wherever it finds it.
                Some(configured) if announced.is_connected && !configured.addresses.contains(&announced.address) => {
                    configured.addresses.push(announced.address.clone());
                }
                Some(_) => {}
                None if announced.is_connected => {
                    wanted.insert(*node, Wanted { addresses: vec![announced.address.clone()], incarnation: 0 });
                }
                None => {}
            }
        }
        wanted
    }
}
