//! Tracks the data directory behind each connected node id, to detect two nodes with the same id.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::{PeersInner, Refused};
use crate::sync::lock;
use crate::wire::Hello;

/// Node ids with a connection, at most. The node dials each of them, and a cluster has a few members.
const NODES_MAX: usize = 256;

/// The accepted connections, by node id.
#[derive(Default)]
pub(crate) struct Claims {
    of_node: Mutex<HashMap<u64, (u128, Arc<Superseded>)>>,
}

/// Whether a newer connection of the same data directory has replaced this one.
#[derive(Default)]
struct Superseded {
    flag: AtomicBool,
    changed: Notify,
}

/// One connection's right to speak for a node id, until a newer connection of the same data directory takes it over.
pub(super) struct Claim {
    node: u64,
    superseded: Arc<Superseded>,
    peers: Arc<PeersInner>,
}

impl Claims {
    pub(super) fn claim(peers: &Arc<PeersInner>, hello: &Hello) -> Result<Claim, Refused> {
        let superseded = Arc::new(Superseded::default());
        let entry = (hello.incarnation, Arc::clone(&superseded));
        let mut of_node = lock(&peers.claims.of_node);
        if of_node.len() >= NODES_MAX && !of_node.contains_key(&hello.node) {
            return Err(Refused::because(format!("too many nodes are connected; the maximum is {NODES_MAX}")));
        }
        match of_node.entry(hello.node) {
            Entry::Occupied(mut held) if held.get().0 == hello.incarnation => {
                let (_, older) = held.insert(entry);
                older.flag.store(true, Ordering::Release);
                older.changed.notify_one();
            }
            Entry::Occupied(held) => {
                let (node, there, here) = (hello.node, held.get().0, hello.incarnation);
                return Err(Refused::because(format!(
                    "two nodes claim the id {node} (data directory IDs {there:032x} and {here:032x}); assign a unique \
                     id to each node"
                )));
            }
            Entry::Vacant(free) => {
                free.insert(entry);
            }
        }
        Ok(Claim { node: hello.node, superseded, peers: Arc::clone(peers) })
    }
}

impl Claim {
    /// Completes when a newer connection has taken it over.
    pub(super) async fn superseded(&self) {
        self.superseded.changed.notified().await;
    }

    pub(super) fn holds(&self) -> bool {
        !self.superseded.flag.load(Ordering::Acquire)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut of_node = lock(&self.peers.claims.of_node);
        if of_node.get(&self.node).is_some_and(|(_, current)| Arc::ptr_eq(current, &self.superseded)) {
            of_node.remove(&self.node);
            drop(of_node);
            self.peers.left_by(self.node);
        }
    }
}
