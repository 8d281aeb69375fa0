//! Fetches the results of committed writes from other members when this node's disk is too slow for it to apply them.
//!
//! A node never applies an entry before its own log holds it durably, so neither a restart nor a snapshot finds the state ahead of
//! the log. When a leader hands over because its disk has stalled, the followers have already committed and applied the writes that
//! it accepted. State machines are deterministic, so their results are the ones that this node would have produced.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use d_engine_core::LogId;
use d_engine_raft::{Body, Message, NodeId, Role, Status};

use crate::apply::recent::RecentResults;
use crate::util::sync::lock;

/// A disk that has been busy for less time than this will probably complete before another member could respond.
const DISK_BUSY_MIN: Duration = Duration::from_millis(50);
/// The size at which a message of results is closed. A larger result is sent alone.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

pub(super) struct RemoteResults {
    recent: Arc<Mutex<RecentResults>>,
    /// The index of the last proposal that this node accepted.
    accepted: u64,
    /// The last index for which a result has arrived.
    received: u64,
    /// The last index whose result was sent to each member. Requests are repeated until the results arrive, and answering each one
    /// would fill a slow link. If results are lost, the member gets them from another voter or from its own disk.
    sent: BTreeMap<NodeId, u64>,
}

impl RemoteResults {
    pub(super) fn new(recent: Arc<Mutex<RecentResults>>) -> Self {
        Self { recent, accepted: 0, received: 0, sent: BTreeMap::new() }
    }

    /// This node has accepted a proposal at `index`.
    pub(super) fn accepted(&mut self, index: u64) {
        self.accepted = index;
        self.received = self.received.min(index - 1);
    }

    /// Results have arrived for `count` entries from `first`.
    pub(super) fn received(&mut self, first: LogId, count: usize) {
        self.received = self.received.max(first.index.saturating_add(count as u64).saturating_sub(1));
    }

    /// Asks the other voters for the results of writes that are waiting only for this node's disk.
    ///
    /// A leader does not ask, so that its local reads see every write that it has acknowledged.
    pub(super) fn maybe_ask(&self, status: &Status, now: Duration, sends: &mut Vec<(NodeId, Message)>) {
        let (first, last) = (status.persisted.max(self.received) + 1, self.accepted.min(status.cluster_commit));
        let is_disk_behind = status.disk_busy_since.is_some_and(|since| now >= since + DISK_BUSY_MIN);
        if first <= last && is_disk_behind && status.role != Role::Leader {
            let others = status.membership.voters().filter(|voter| *voter != status.node);
            sends.extend(others.map(|to| (to, message(status, Body::ResultsRequest { first, last }))));
        }
    }

    /// Sends `to` the results of entries `first..=last` that this node has.
    pub(super) fn respond(
        &mut self,
        status: &Status,
        to: NodeId,
        first: u64,
        last: u64,
        sends: &mut Vec<(NodeId, Message)>,
    ) {
        let sent = self.sent.entry(to).or_default();
        let runs = lock(&self.recent).runs(first.max(*sent + 1), last);
        for (mut first, mut rest) in runs {
            while !rest.is_empty() {
                let mut bytes = 0;
                let fitting = rest.iter().take_while(|response| {
                    bytes += response.len();
                    bytes <= MESSAGE_BYTES_MAX
                });
                let count = fitting.count().max(1);
                sends.push((to, message(status, Body::Results { first, responses: rest.drain(..count).collect() })));
                first = LogId::new(first.term, first.index + count as u64);
                *sent = first.index - 1;
            }
        }
    }
}

/// A message from the node that `status` describes.
pub(super) fn message(status: &Status, body: Body) -> Message {
    Message { term: status.term, incarnation: status.identity.incarnation, group: 0, body }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use d_engine_raft::{Boot, Config, Raft, Restored};

    use super::*;

    #[test]
    fn a_repeated_request_gets_only_the_results_that_were_not_sent_to_that_member() {
        let (boot, now) = (Boot { seed: 1, incarnation: 1, cluster: 1 }, Duration::ZERO);
        let status = Raft::new(Config::new(1, ""), Restored::default(), boot, now).unwrap().status(now);
        let recent: Arc<Mutex<RecentResults>> = Arc::default();
        let apply = |index| lock(&recent).push(LogId::new(1, index), Bytes::new());
        let mut relay = RemoteResults::new(Arc::clone(&recent));
        let mut ask = |member| {
            let mut sends = Vec::new();
            relay.respond(&status, member, 5, 9, &mut sends);
            let indexes = |(_, message): (NodeId, Message)| match message.body {
                Body::Results { first, responses } => first.index..first.index + responses.len() as u64,
                other => panic!("{other:?}"),
            };
            sends.into_iter().flat_map(indexes).collect::<Vec<_>>()
        };
        (4..=6).for_each(apply);
        assert_eq!([ask(2), ask(2)], [vec![5, 6], vec![]]);
        apply(7);
        assert_eq!([ask(2), ask(3)], [vec![7], vec![5, 6, 7]]);
    }
}
