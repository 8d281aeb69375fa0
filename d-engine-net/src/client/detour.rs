//! Reaches members through another node when their own addresses are unreachable, as they are behind a load balancer.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine_core::sync::read_lock;
use futures_util::future::{Either, select};
use tokio::time::{Instant, sleep, timeout};

use super::{ClientInner, Connection, OTHERS_MAX, retry_once};
use crate::api::{ClientError, LeaderHint, NodeReport, NodeStatus, Result};
use crate::sync::lock;

/// How long a request waits for a member's own address before it goes through another node.
const HEAD_START: Duration = Duration::from_millis(50);
/// How often a client whose requests are forwarded tries to reach the leader directly.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// What a client has learned about the members that it cannot reach.
#[derive(Default)]
pub(super) struct Detours {
    /// Requests ask the preferred node to forward them to the leader.
    forwards: AtomicBool,
    next_probe: Mutex<Option<Instant>>,
    /// The ids of the members that last responded through another node, by address.
    relayed: Mutex<HashMap<String, u64>>,
}

impl ClientInner {
    /// Whether a request asks to be forwarded from its first attempt on.
    pub(super) fn forwards(&self) -> bool {
        let forwards = self.detours.forwards.load(Ordering::Relaxed);
        if forwards {
            self.maybe_probe();
        }
        forwards
    }

    pub(super) fn start_forwarding(&self) {
        self.detours.forwards.store(true, Ordering::Relaxed);
    }

    /// Returns a connection to the leader that the node at `via` has named, or `None` if that node should forward the request.
    pub(super) async fn follow(&self, via: &Connection, hint: &LeaderHint) -> Option<Connection> {
        let direct = self.connection(&hint.address);
        if direct.is(via) {
            return None;
        }
        if self.endpoints.contains(&direct) || read_lock(&self.preferred).is(&direct) {
            return Some(direct);
        }
        let deadline = Instant::now() + self.options.timeout;
        let both = async { tokio::try_join!(via.status(deadline), direct.status(deadline)) };
        let (ours, theirs) = timeout(HEAD_START, both).await.ok()?.ok()?;
        // From another network, the address may lead to an unrelated cluster.
        (theirs.cluster == ours.cluster).then_some(direct)
    }

    /// Tries to reach the leader in the background, and stops forwarding if that succeeds.
    fn maybe_probe(&self) {
        let (mut next, now) = (lock(&self.detours.next_probe), Instant::now());
        if next.is_some_and(|next| now < next) {
            return;
        }
        *next = Some(now + PROBE_INTERVAL);
        let Some(client) = self.this.upgrade() else { return };
        tokio::spawn(async move {
            if let Some(leader) = client.reach_leader(now + PROBE_INTERVAL).await {
                client.prefer(&leader);
                client.detours.forwards.store(false, Ordering::Relaxed);
            }
        });
    }

    async fn reach_leader(&self, deadline: Instant) -> Option<Connection> {
        let via = read_lock(&self.preferred).clone();
        let ours = via.status(deadline).await.ok()?;
        let leader = ours.members.iter().find(|member| ours.leader == Some(member.node))?;
        if leader.node == ours.node {
            return Some(via);
        }
        let direct = self.connection(&leader.address);
        let theirs = direct.status(deadline).await.ok()?;
        ((theirs.cluster, theirs.node) == (ours.cluster, leader.node)).then_some(direct)
    }

    /// Returns the report of member `node` from its `address`, or else through the preferred node.
    pub(super) async fn report_of_member(&self, node: u64, address: &str) -> Result<NodeReport> {
        let deadline = Instant::now() + self.options.timeout;
        let (connection, via) = (self.connection(address), read_lock(&self.preferred).clone());
        let direct = pin!(retry_once(|| connection.report(deadline)));
        if node == 0 {
            return direct.await;
        }
        let relayed = pin!(async {
            if self.relay_for(address).is_none() {
                sleep(HEAD_START).await;
            }
            via.report_of(node, deadline).await.ok()
        });
        let (report, is_relayed) = match select(direct, relayed).await {
            Either::Left((Ok(report), _)) => (report, false),
            Either::Left((Err(error), relayed)) => (relayed.await.ok_or(error)?, true),
            Either::Right((Some(report), _)) => (report, true),
            Either::Right((None, direct)) => (direct.await?, false),
        };
        let mut known = lock(&self.detours.relayed);
        known.remove(address);
        if is_relayed && known.len() < OTHERS_MAX {
            known.insert(address.to_owned(), node);
        }
        Ok(report)
    }

    /// Returns the connection to ask and the member's id, if the member at `address` last responded through another node.
    pub(super) fn relay_for(&self, address: &str) -> Option<(Connection, u64)> {
        let node = *lock(&self.detours.relayed).get(address)?;
        Some((read_lock(&self.preferred).clone(), node))
    }
}

/// Returns the leader's confirmed status. With `may_forward`, a follower fetches it from the leader.
pub(super) async fn confirmed_status(via: Connection, deadline: Instant, may_forward: bool) -> Result<NodeStatus> {
    match via.confirmed_status(deadline).await {
        Err(ClientError::NotLeader { leader: Some(leader) }) if may_forward => {
            via.confirmed_status_of(leader.node, deadline).await
        }
        status => status,
    }
}
