//! Measures the round-trip time from the leader to each other member, once a second.
//!
//! The probe is a read index request, which a non-leader rejects immediately while echoing the request's numbers. The
//! time therefore covers the network and the other node's event loop but not its disk, and nodes of every version
//! respond.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::time::Duration;

use d_engine_raft::{Body, Message, NodeId, Role, Status};

/// Between two rounds of questions.
const INTERVAL: Duration = Duration::from_secs(1);
/// After this time a question or its answer counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(10);

pub(super) struct RoundTrips {
    /// Tells these questions from those of the consensus core, which has another random number.
    nonce: u64,
    /// Number of the last question.
    counter: u64,
    next: Duration,
    /// For each member the question that it has not answered yet, and when it left.
    asked: BTreeMap<NodeId, (u64, Duration)>,
}

impl RoundTrips {
    pub(super) fn new() -> Self {
        let nonce = RandomState::new().build_hasher().finish();
        Self { nonce, counter: 0, next: Duration::ZERO, asked: BTreeMap::new() }
    }

    /// Adds a question to each follower if it is time.
    pub(super) fn maybe_ask(&mut self, status: &Status, now: Duration, sends: &mut Vec<(NodeId, Message)>) {
        if status.role != Role::Leader || now < self.next {
            return;
        }
        self.next = now + INTERVAL;
        self.asked.retain(|_, (_, at)| now < *at + LOST_AFTER);
        for peer in status.peers.iter().filter(|peer| peer.silent_for.is_some()) {
            if self.asked.contains_key(&peer.node) {
                continue;
            }
            self.counter += 1;
            self.asked.insert(peer.node, (self.counter, now));
            let body = Body::ReadIndex { nonce: self.nonce, counter: self.counter };
            sends.push((peer.node, super::remote_results::message(status, body)));
        }
    }

    /// Whether a message answers one of these questions, which are not the consensus core's.
    pub(super) fn is_answer(&self, message: &Message) -> bool {
        matches!(message.body, Body::ReadIndexReply { nonce, .. } if nonce == self.nonce)
    }

    /// How long the answer took; `None`: it is that to an earlier question.
    pub(super) fn take(&mut self, from: NodeId, message: &Message, now: Duration) -> Option<Duration> {
        let Body::ReadIndexReply { counter, .. } = message.body else { return None };
        let (asked, at) = *self.asked.get(&from)?;
        (asked == counter).then(|| {
            self.asked.remove(&from);
            now.saturating_sub(at)
        })
    }
}
