//! Remembers the members of other clusters that have recently tried to connect to this node.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::sync::lock;
use crate::wire::Hello;

/// Longer than the longest pause between two attempts of a peer to connect.
const KEPT_FOR: Duration = Duration::from_secs(3);
const CALLS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct ForeignCallers(Mutex<Vec<Call>>);

struct Call {
    at: Instant,
    hello: Hello,
    has_asked_for_this_node: bool,
}

impl ForeignCallers {
    /// Remembers `remote` if it belongs to another cluster, or if `to`, the ID that it has asked for, is not this node's.
    pub(super) fn note(&self, remote: &Hello, to: u64, local: &Hello) {
        if remote.cluster == 0 || remote.cluster == local.cluster && [0, local.node].contains(&to) {
            return;
        }
        let call = Call { at: Instant::now(), hello: remote.clone(), has_asked_for_this_node: to == local.node };
        let key = |call: &Call| (call.hello.cluster, call.hello.node, call.has_asked_for_this_node);
        let mut calls = lock(&self.0);
        calls.retain(|known| key(known) != key(&call));
        if calls.len() == CALLS_MAX {
            calls.remove(0);
        }
        calls.push(call);
    }

    /// Returns the recent callers that have asked for this node's ID, or else those that have asked for another.
    pub(super) fn recent(&self, for_this_node: bool) -> Vec<Hello> {
        let is_wanted = |call: &&Call| call.has_asked_for_this_node == for_this_node && call.at.elapsed() < KEPT_FOR;
        lock(&self.0).iter().filter(is_wanted).map(|call| call.hello.clone()).collect()
    }
}
