//! Remembers the members of other clusters that have recently tried to connect to this node.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::sync::lock;
use crate::wire::Hello;

/// Longer than the longest pause between two attempts of a peer to connect.
const KEPT_FOR: Duration = Duration::from_secs(3);
const CALLERS_MAX: usize = 8;

#[derive(Default)]
pub(super) struct ForeignCallers(Mutex<Vec<(Instant, Hello)>>);

impl ForeignCallers {
    /// Remembers `remote` if it belongs to another cluster, and has asked for this node's ID with `to`.
    pub(super) fn note(&self, remote: &Hello, to: u64, local: &Hello) {
        if to != local.node || remote.cluster == 0 || remote.cluster == local.cluster {
            return;
        }
        let mut callers = lock(&self.0);
        callers.retain(|(_, known)| (known.cluster, known.node) != (remote.cluster, remote.node));
        if callers.len() == CALLERS_MAX {
            callers.remove(0);
        }
        callers.push((Instant::now(), remote.clone()));
    }

    pub(super) fn recent(&self) -> Vec<Hello> {
        lock(&self.0).iter().filter(|(at, _)| at.elapsed() < KEPT_FOR).map(|(_, hello)| hello.clone()).collect()
    }
}
