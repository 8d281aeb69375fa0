//! Rejects a write that some member's store cannot hold.
//!
//! Only the leader checks, so replicas need not agree on the limits. A member splits any oversized pair that still reaches
//! its key-value store, which makes that store slower. It cannot split a log entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use bytes::Bytes;
use d_engine_api::{Reason, Result};
use d_engine_core::command::{EncodedPut, KvOp, KvTxn};
use d_engine_core::{KvCommand, KvRequest, Member, StoreLimits};
use d_engine_raft::NodeId;
use futures_util::future::join_all;

use super::quota::POLL_INTERVAL;
use crate::node_core::NodeCore;
use crate::util::sync::lock;

/// What a node knows about the limits of its cluster's stores.
pub(crate) struct MemberLimits {
    pub(crate) own: StoreLimits,
    /// The other members that have declared limits. These apply while a member is down, because it must catch up later.
    pub(crate) declared: Mutex<BTreeMap<NodeId, StoreLimits>>,
    /// The members, with their incarnations, that have reported since they last connected.
    current: Mutex<BTreeSet<(NodeId, u128)>>,
}

impl MemberLimits {
    pub(crate) fn new(own: StoreLimits) -> Self {
        Self { own, declared: Mutex::default(), current: Mutex::default() }
    }

    /// Notes that a member has connected, possibly with another version of its backend.
    #[cfg(feature = "server")]
    pub(crate) fn expire(&self, node: NodeId) {
        lock(&self.current).retain(|(other, _)| *other != node);
    }
}

impl NodeCore {
    /// Returns the limits that satisfy the stores of all members, as far as this node knows them.
    pub(crate) fn store_limits(&self) -> StoreLimits {
        lock(&self.limits.declared).values().copied().fold(self.limits.own, StoreLimits::and)
    }

    /// Like [`store_limits`](Self::store_limits), but first asks the followers that have not reported yet.
    async fn confirmed_store_limits(&self) -> StoreLimits {
        let mut peers = self.view.status().peers;
        peers.retain(|peer| self.is_active(peer));
        self.update_store_limits(|node| peers.iter().any(|peer| peer.node == node)).await;
        self.store_limits()
    }

    /// Whether a command is small enough for any backend. Almost all are, and need no further check.
    pub(crate) fn fits_every_store(&self, command: &Bytes) -> bool {
        command.len() <= StoreLimits::LOWEST.client_key_bytes() || self.check_fits(command, StoreLimits::LOWEST).is_ok()
    }

    pub(crate) async fn check_store_limits(&self, command: &Bytes) -> Result<()> {
        Ok(self.check_fits(command, self.confirmed_store_limits().await)?)
    }

    fn check_fits(&self, command: &Bytes, limits: StoreLimits) -> Result<(), Reason> {
        if self.is_known_to_speak_key_value() {
            if let Some(put) = EncodedPut::of(command) {
                check_pair(put.key, put.value, limits)?;
            } else if let Ok(request) = KvRequest::decode_bytes(command.clone()) {
                check_command(&request.command, limits)?;
            }
        }
        if command.len() > limits.command_bytes() {
            return Err(Reason::TooLarge { len: command.len() as u64, limit: limits.command_bytes() as u64 });
        }
        Ok(())
    }

    /// Asks every reachable member that has not reported its limits.
    pub(crate) async fn learn_store_limits(&self) {
        let unreachable = self.in_cluster(|cluster| cluster.unreachable.clone());
        self.update_store_limits(|member| !unreachable.contains_key(&member)).await;
    }

    /// Forgets removed members, and asks the selected ones for their limits unless those are current.
    async fn update_store_limits(&self, is_selected: impl Fn(NodeId) -> bool) {
        let MemberLimits { declared, current, .. } = &self.limits;
        let mut members = self.view.status().membership.members;
        let is_member = |node| members.iter().any(|member| member.node == node);
        lock(declared).retain(|node, _| is_member(*node));
        lock(current).retain(|(node, _)| is_member(*node));
        members.retain(|&Member { node, incarnation, .. }| {
            node != self.id() && is_selected(node) && !lock(current).contains(&(node, incarnation))
        });
        let ask = async |Member { node, incarnation, address, .. }| {
            let address = self.transport.reached_at(node).unwrap_or(address);
            let report = tokio::time::timeout(POLL_INTERVAL, self.transport.ask_report(node, &address)).await;
            // A node that is still starting reports no cluster, and has not opened its stores.
            if let Ok(Ok(report)) = report
                && report.status.node == node
                && (report.status.cluster != 0 || report.store_limits != StoreLimits::FULL)
            {
                match report.store_limits {
                    StoreLimits::FULL => lock(declared).remove(&node),
                    limits => lock(declared).insert(node, limits),
                };
                lock(current).insert((node, incarnation));
            }
        };
        join_all(members.into_iter().map(ask)).await;
    }
}

/// Checks what a command can store. Deletes always pass, so that keys which predate a limit can be removed.
fn check_command(command: &KvCommand, limits: StoreLimits) -> Result<(), Reason> {
    match command {
        KvCommand::Put { key, value } | KvCommand::Cas { key, value: Some(value), .. } => {
            check_pair(key, value, limits)
        }
        KvCommand::PutWith(put) => check_pair(&put.key, put.value.as_deref().unwrap_or_default(), limits),
        KvCommand::Txn(txn) => check_txn(txn, limits),
        KvCommand::Access(change) if !change.is_revocation() => {
            change.names().try_for_each(|name| check_pair(name.as_bytes(), &[], limits))
        }
        _ => Ok(()),
    }
}

fn check_txn(txn: &KvTxn, limits: StoreLimits) -> Result<(), Reason> {
    txn.then.iter().chain(&txn.otherwise).try_for_each(|op| match op {
        KvOp::Put(put) => check_pair(&put.key, put.value.as_deref().unwrap_or_default(), limits),
        KvOp::Txn(txn) => check_txn(txn, limits),
        _ => Ok(()),
    })
}

fn check_pair(key: &[u8], value: &[u8], limits: StoreLimits) -> Result<(), Reason> {
    if key.len() > limits.client_key_bytes() {
        return Err(Reason::KeyTooLarge { len: key.len() as u64, limit: limits.client_key_bytes() as u64 });
    }
    if value.len() > limits.client_value_bytes() {
        return Err(Reason::ValueTooLarge { len: value.len() as u64, limit: limits.client_value_bytes() as u64 });
    }
    Ok(())
}
