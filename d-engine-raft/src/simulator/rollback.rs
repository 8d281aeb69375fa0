//! Rolls a majority back to older copies of its disks.
//!
//! The checks go back with it, so the usual laws hold for the new history. The other nodes are then ahead of that history, and have
//! laws of their own.

use std::time::Duration;

use super::checks::Checks;
use super::clients::Clients;
use super::copies::DiskCopy;
use super::world::World;
use super::{Breach, Violation};
use crate::{Answer, Body, Command, Message, NodeId, Role, SnapshotTask, Status};

/// Longer than any message stays in flight.
const DOWNTIME: Duration = Duration::from_secs(10);

/// Copies of some nodes' disks, and the history up to the moment at which they were taken.
#[derive(Debug)]
pub struct Copies {
    disks: Vec<DiskCopy>,
    checks: Checks,
    clients: Clients,
}

impl World {
    /// Makes every running node record its lineage, as the runtime does periodically.
    pub fn record_lineages(&mut self) {
        for node in &mut self.nodes {
            if let Some(lineage) = node.driver.as_ref().and_then(|driver| driver.raft().lineage_to_record()) {
                node.lineage = lineage;
            }
        }
    }

    /// Copies what is durable on the disks of these nodes.
    pub fn copy_disks(&self, nodes: &[NodeId]) -> Copies {
        let disks = nodes.iter().map(|id| DiskCopy::of(self.node(*id)));
        Copies { disks: disks.collect(), checks: self.checks.clone(), clients: self.clients.clone() }
    }

    /// Cuts the power of all nodes, and restores the copies of a majority. Every other node must have applied and recorded an entry
    /// that the copies lack.
    ///
    /// # Errors
    /// A law is violated.
    pub fn roll_back(&mut self, copies: Copies) -> Result<(), Box<Violation>> {
        for id in 1..=self.size() {
            self.crash(id, None)?;
            let node = self.node(id);
            let snapshot = node.shelf.newest.as_ref().map_or(0, |snapshot| snapshot.at.index);
            self.node_mut(id).ahead = Some(self.checks.id_of(node.machine.applied.max(snapshot)));
        }
        self.run_for(DOWNTIME)?;
        self.checks = copies.checks;
        self.clients = copies.clients;
        for copy in copies.disks {
            let node = &mut self.nodes[copy.node as usize - 1];
            copy.restore(node, self.checks.chosen());
        }
        Ok(())
    }

    /// Whether the node has stopped because it is ahead of its leader's history.
    pub fn has_stopped_as_ahead(&self, node: NodeId) -> bool {
        self.node(node).driver.as_ref().is_some_and(|driver| driver.is_ahead_of_leader())
    }

    /// Models the runtime's check of an offered snapshot. Other nodes skip it, so that their cores also meet snapshots that overtake
    /// the leader's first heartbeat.
    pub(super) fn refuses_offer(&self, node: NodeId, from: NodeId, term: u64) -> bool {
        let refuses =
            |status: Status| status.role == Role::Failed || status.term > term || status.must_hear_from(from, term);
        self.node(node).ahead.is_some() && self.status(node).is_some_and(refuses)
    }

    /// Checks the commands of a node that a rollback has spared.
    pub(super) fn observe_ahead(&mut self, id: NodeId, commands: &[Command]) -> Result<(), Breach> {
        for command in commands {
            let what = match command {
                Command::Write(write)
                    if write.purge.is_none() && write.replace_from.is_none() && write.entries.is_empty() =>
                {
                    self.node_mut(id).disk.show(write)?;
                    continue;
                }
                Command::Write(_) | Command::Snapshot(SnapshotTask::Install { .. }) => "changes its data",
                Command::Answer(Answer::ReadReady { .. }) => "serves a read",
                Command::Send { message: Message { body: Body::AppendReply(_), .. }, .. } => "responds to the leader",
                _ => continue,
            };
            return Err(Breach::new("A Node That Is Ahead Stays Out", format!("node {id} {what}")));
        }
        Ok(())
    }

    pub(super) fn check_not_ahead(&self, id: NodeId) -> Result<(), Breach> {
        if !self.options.strict || !self.has_stopped_as_ahead(id) {
            return Ok(());
        }
        let why = self.status(id).and_then(|status| status.failure).unwrap_or_default();
        Err(Breach::new("Only A Rollback Puts A Node Ahead", format!("node {id}: {why}")))
    }
}
