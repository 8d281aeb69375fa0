//! Older copies of a node's disk, and nodes that start on one and know it.

use std::sync::Arc;

use d_engine_core::{Entry, HardState};

use super::Breach;
use super::disk::{Disk, Log};
use super::faults::Fault;
use super::node::{Machine, Node};
use super::quorum::is_quorum;
use super::schedule::Scheduled;
use super::snapshots::{Shelf, Snapshot};
use super::trace::What;
use super::world::World;
use crate::{Lineage, NodeId};

/// Everything that was durable on a node at one moment.
#[derive(Debug)]
pub(super) struct DiskCopy {
    pub(super) node: NodeId,
    hard_state: Option<HardState>,
    log: Log,
    applied: u64,
    snapshot: Option<Arc<Snapshot>>,
    marked: Option<Arc<Snapshot>>,
    lineage: Lineage,
}

impl World {
    /// Copies what is durable on a node's disk. This replaces the node's previous copy.
    pub fn take_copy(&mut self, id: NodeId) {
        let node = self.node_mut(id);
        node.copy = Some(DiskCopy::of(node));
    }

    /// Returns a stopped node to its copy. It starts with [`Input::Copy`](crate::Input::Copy) until its doubt has ended.
    ///
    /// # Panics
    /// The node is running, or has no copy.
    pub fn restore_copy(&mut self, id: NodeId) {
        let node = &mut self.nodes[id as usize - 1];
        assert!(node.driver.is_none(), "only a stopped node can be restored");
        let copy = node.copy.take().expect("a copy must be taken before it is restored");
        let term = copy.hard_state.map_or(0, |state| state.term);
        let last = copy.log.last();
        self.trace.note(id, What::CopyRestored, &[term, last.term, last.index]);
        self.checks.configurations.bury(node.incarnation().unwrap_or_default(), node.disk.durable.clone());
        self.checks.forget_votes(id, term);
        self.checks.copies += 1;
        copy.restore(node, self.checks.chosen());
        node.damaged = None;
        node.disk.is_in_doubt = true;
        node.disk.is_copy = true;
    }

    /// Copies a node's disk or returns the node to its copy, and schedules the next time.
    pub(super) fn copy_or_restore(&mut self) -> Result<(), Breach> {
        let Some(interval) = self.extremes.copy_interval else { return Ok(()) };
        let after = self.around(interval);
        self.schedule(after, Scheduled::Copy);
        let victim = self.draw_victim();
        let node = self.node(victim);
        let is_formed = node.disk.hard_state.and_then(|state| state.identity).is_some_and(|identity| identity.formed);
        if !is_formed || node.repair.is_some() || node.damaged_entry().is_some() {
            return Ok(());
        }
        let Some(copy) = &node.copy else {
            self.take_copy(victim);
            return Ok(());
        };
        let is_spare = self.may_wipe(victim) && self.may_lose(victim) && !self.would_a_quorum_forget(copy);
        if is_spare && self.occurs(Fault::Wipe) {
            self.crash_for_a_while(victim)?;
            self.restore_copy(victim);
        }
        Ok(())
    }

    /// Whether the nodes in doubt would form a quorum of any configuration since the copy was taken.
    ///
    /// A sole voter is such a quorum. So are former members, which could elect a leader among themselves.
    fn would_a_quorum_forget(&self, copy: &DiskCopy) -> bool {
        let is_forgetful = |member: NodeId, incarnation| {
            let node = self.nodes.get(member as usize - 1).filter(|node| node.incarnation() == Some(incarnation));
            node.is_some_and(|node| node.id == copy.node || node.disk.is_in_doubt)
        };
        let committed = self.checks.configurations.since(copy.applied);
        committed.chain(copy.log.memberships_from(copy.applied)).any(|membership| is_quorum(membership, is_forgetful))
    }
}

impl DiskCopy {
    pub(super) fn of(node: &Node) -> Self {
        Self {
            node: node.id,
            hard_state: node.disk.hard_state,
            log: node.disk.durable.clone(),
            applied: node.machine.synced,
            snapshot: node.shelf.newest.clone(),
            marked: node.shelf.marked.clone(),
            lineage: node.lineage.clone(),
        }
    }

    /// Replaces the data of a stopped node. `chosen` is the committed log.
    pub(super) fn restore(self, node: &mut Node, chosen: &[Entry]) {
        node.disk = Disk::default();
        node.disk.hard_state = self.hard_state;
        node.disk.durable = self.log.clone();
        node.disk.visible = self.log;
        node.machine = Machine::replay(&chosen[..self.applied as usize]);
        node.shelf = Shelf { newest: self.snapshot, marked: self.marked, ..Shelf::default() };
        node.lineage = self.lineage;
        node.configured_at = None;
        node.ahead = None;
    }
}
