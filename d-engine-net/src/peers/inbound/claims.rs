//! Decides which connection speaks for a node id.
//!
//! Between two data directories, the one in the newest membership wins. Before this node has a cluster, the one in the cluster that it is
//! joining wins, or else the one at the configured address. Between two processes with one data directory, [`rivals`] decides.
//!
//! [`rivals`]: super::rivals

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::rivals::Pong;
use super::{PeersInner, Refused};
use crate::sync::lock;
use crate::wire::{Hello, v1};

/// The maximum number of node ids with a connection. The node dials each of them, and a cluster has only a few members.
const NODES_MAX: usize = 256;

/// The accepted connections, by node id.
#[derive(Default)]
pub(crate) struct Claims {
    of_node: Mutex<HashMap<u64, Arc<Holder>>>,
    /// The cluster that this node is joining.
    pub(crate) joining: Mutex<Option<u128>>,
}

/// The connection that speaks for a node id.
pub(super) struct Holder {
    cluster: u128,
    incarnation: u128,
    /// The peer's process id, or 0 if its version sends none.
    process: u64,
    /// The index of a membership that lists the peer's data directory, or 0.
    membership_index: u64,
    pub(super) since: Instant,
    pub(super) address: String,
    /// The number of the latest ping that the connection has to send.
    pub(super) ping: watch::Sender<u64>,
    pub(super) pong: watch::Sender<Option<Pong>>,
    is_ousted: AtomicBool,
    ousted: Notify,
    /// What to tell the peer once it is ousted.
    refusal: Mutex<Option<Refused>>,
    /// Held while a Hello is handled. Shared with the holders that this one has ousted.
    greeting: Arc<Mutex<()>>,
}

/// One connection's right to speak for a node id, until another connection takes it over.
pub(super) struct Claim {
    node: u64,
    pub(super) holder: Arc<Holder>,
    peers: Arc<PeersInner>,
}

pub(super) enum Claimed {
    Won(Claim),
    /// Another process with the same data directory holds the id, but it may have died without closing its connection.
    Contested(Arc<Holder>),
}

impl Claims {
    /// Claims the id in `hello`, which is decoded from `wire`. `beaten` is a holder that has lost a contest with this process, and the
    /// refusal for it.
    pub(super) fn claim(
        peers: &Arc<PeersInner>,
        hello: &Hello,
        wire: &v1::Hello,
        beaten: Option<(Arc<Holder>, Option<Refused>)>,
    ) -> Result<Claimed, Refused> {
        let (node, incarnation, process) = (hello.node, hello.incarnation, wire.process);
        let member = lock(&peers.addresses).incarnation_of(node);
        // Any other node's membership may be out of date, so that this peer is the member's successor. An empty directory may become
        // the successor.
        if let Some(member) = member.filter(|member| *member != incarnation && hello.cluster != 0 && peers.leads()) {
            return Err(superseded(node, incarnation, member));
        }
        let known = peers.successors_above(node);
        let rank = |incarnation, index| (if index > known { index } else { 0 }, member == Some(incarnation));
        let outranks =
            |held: &Holder| rank(incarnation, wire.membership_index) > rank(held.incarnation, held.membership_index);
        let has_cluster = peers.hello.borrow().cluster != 0;
        let joining = *lock(&peers.claims.joining);
        let affinity = |cluster: u128, address: &str| {
            (joining == Some(cluster), lock(&peers.addresses).is_configured(node, address))
        };
        let is_preferred = |held: &Holder| {
            !has_cluster && affinity(hello.cluster, &hello.address) > affinity(held.cluster, &held.address)
        };
        let mut of_node = lock(&peers.claims.of_node);
        // Checked under the lock, so that a withdrawal either refuses this connection or ousts it.
        if let Some(why) = peers.withdrawal.reason() {
            return Err(Refused::because(why));
        }
        match of_node.get(&node) {
            None if of_node.len() >= NODES_MAX => {
                return Err(Refused::because(format!("too many nodes are connected; the maximum is {NODES_MAX}")));
            }
            None => {}
            Some(held) if held.incarnation != incarnation && outranks(held) => {
                held.oust(Some(superseded(node, held.incarnation, incarnation)));
            }
            // The members of another cluster may still be calling this IP address, and must not keep this node from its own.
            Some(held) if held.incarnation != incarnation && is_preferred(held) => held.oust(None),
            Some(held) if held.incarnation != incarnation => {
                return Err(Refused::because(format!(
                    "two nodes claim the id {node} (data directory IDs {:032x} and {incarnation:032x}); assign a unique \
                     id to each node",
                    held.incarnation
                )));
            }
            Some(held) if held.process == process || held.process == 0 || process == 0 => held.oust(None),
            Some(held) => match beaten {
                Some((beaten, refusal)) if Arc::ptr_eq(&beaten, held) => held.oust(refusal),
                _ => return Ok(Claimed::Contested(Arc::clone(held))),
            },
        }
        let greeting = of_node.get(&node).map(|ousted| Arc::clone(&ousted.greeting)).unwrap_or_default();
        let holder = Arc::new(Holder::new(hello, wire, greeting));
        of_node.insert(node, Arc::clone(&holder));
        Ok(Claimed::Won(Claim { node, holder, peers: Arc::clone(peers) }))
    }

    /// Ends every accepted connection.
    pub(crate) fn oust_all(&self) {
        lock(&self.of_node).values().for_each(|holder| holder.oust(None));
    }
}

fn superseded(node: u64, incarnation: u128, member: u128) -> Refused {
    Refused::because(format!(
        "node {node} has the data directory {incarnation:032x}, which is superseded or not admitted yet: the member's \
         data directory is {member:032x}"
    ))
}

impl Holder {
    fn new(hello: &Hello, wire: &v1::Hello, greeting: Arc<Mutex<()>>) -> Self {
        Self {
            cluster: hello.cluster,
            incarnation: hello.incarnation,
            process: wire.process,
            membership_index: wire.membership_index,
            since: Instant::now(),
            address: hello.address.clone(),
            ping: watch::Sender::new(0),
            pong: watch::Sender::new(None),
            is_ousted: AtomicBool::new(false),
            ousted: Notify::new(),
            refusal: Mutex::default(),
            greeting,
        }
    }

    /// Runs `handle_hello` unless this holder is ousted, so that its Hello cannot overwrite that of its successor.
    pub(super) fn greet(&self, handle_hello: impl FnOnce()) {
        let _greeting = lock(&self.greeting);
        if !self.is_ousted.load(Ordering::Acquire) {
            handle_hello();
        }
    }

    fn oust(&self, refusal: Option<Refused>) {
        *lock(&self.refusal) = refusal;
        self.is_ousted.store(true, Ordering::Release);
        self.ousted.notify_one();
    }
}

impl Claim {
    /// Completes when another connection has taken the claim over.
    pub(super) async fn ousted(&self) {
        self.holder.ousted.notified().await;
    }

    pub(super) fn holds(&self) -> bool {
        !self.holder.is_ousted.load(Ordering::Acquire)
    }

    /// Gives up the claim, and returns the refusal for the peer if it was ousted with one.
    pub(super) fn release(self) -> Option<Refused> {
        lock(&self.holder.refusal).take()
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // Ends the wait of a rival's contest.
        self.holder.pong.send_replace(Some(Pong::Closed));
        let mut of_node = lock(&self.peers.claims.of_node);
        if of_node.get(&self.node).is_some_and(|current| Arc::ptr_eq(current, &self.holder)) {
            of_node.remove(&self.node);
            // Under the lock, or this could erase the address that the peer's next connection has just announced.
            let is_forgotten = lock(&self.peers.addresses).disconnected(self.node);
            drop(of_node);
            if is_forgotten {
                self.peers.dial();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::Duration;

    use super::*;
    use crate::Peers;

    fn claim(peers: &Arc<PeersInner>) -> Claim {
        match Claims::claim(peers, &Hello::new(2, 20), &v1::Hello::default(), None) {
            Ok(Claimed::Won(claim)) => claim,
            _ => panic!("the claim was refused"),
        }
    }

    #[tokio::test]
    async fn no_hello_of_an_ousted_connection_follows_that_of_its_successor() {
        let peers = Peers::start(watch::channel(Hello::new(1, 10)).1, Arc::new(|_| ()));
        let (old, mut has_to_wait) = (claim(peers.shared()), false);
        old.holder.greet(|| has_to_wait = claim(peers.shared()).holder.greeting.try_lock().is_err());
        assert!(has_to_wait);
        old.holder.greet(|| panic!("an ousted connection has greeted"));
    }

    #[tokio::test]
    async fn an_id_is_not_free_before_its_address_is_forgotten() {
        let peers = Peers::start(watch::channel(Hello::new(1, 10)).1, Arc::new(|_| ()));
        let peers = peers.shared();
        let claim = claim(peers);
        let (pong, addresses) = (claim.holder.pong.subscribe(), lock(&peers.addresses));
        let closing = thread::spawn(move || drop(claim));
        while pong.borrow().is_none() {
            thread::yield_now();
        }
        for _ in 0..50 {
            thread::sleep(Duration::from_millis(1));
            assert!(!peers.claims.of_node.try_lock().is_ok_and(|of_node| of_node.is_empty()));
        }
        drop(addresses);
        closing.join().unwrap();
        assert!(lock(&peers.claims.of_node).is_empty());
    }
}
