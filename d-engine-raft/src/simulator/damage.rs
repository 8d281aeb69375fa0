//! Damage to a node's stored data, and how a running node finds it and responds.
//!
//! Every configuration that may still be in use keeps a quorum of intact nodes.

use std::sync::Arc;

use d_engine_core::{Entry, LogId};

use super::clients::KEYS;
use super::faults::Fault;
use super::node::{Machine, Node};
use super::repair::{Damage, Stage};
use super::schedule::Scheduled;
use super::snapshots::Snapshot;
use super::trace::What;
use super::world::World;
use super::{Breach, Violation};
use crate::{Input, NodeId};

impl World {
    /// Makes the entry at `index` in a node's log unreadable. The node notices when it next reads that entry from its disk.
    ///
    /// # Panics
    /// The entry is not durable on that node.
    pub fn damage_entry(&mut self, node: NodeId, index: u64) {
        let entry = self.node(node).disk.durable.entry(index).expect("only a durable entry can be damaged").id();
        self.trace.note(node, What::Damaged, &[entry.term, entry.index]);
        self.node_mut(node).damaged = Some(entry);
    }

    /// Makes a node's state and snapshot differ from the other nodes'. The node stops, and repairs itself from a peer.
    ///
    /// # Errors
    /// A law is violated.
    pub fn diverge(&mut self, node: NodeId) -> Result<(), Box<Violation>> {
        self.damage_state(node, Damage::Diverged).map_err(|breach| self.violation(breach))
    }

    /// Damages a stopped node's log from index `from` on. Its next start discards those entries, and is in doubt.
    ///
    /// # Panics
    /// The node is running.
    pub fn damage_tail(&mut self, id: NodeId, from: u64) {
        self.trace.note(id, What::TailDamaged, &[from]);
        let node = &mut self.nodes[id as usize - 1];
        assert!(node.driver.is_none(), "only a stopped node can discard its tail");
        self.checks.configurations.bury(node.incarnation().unwrap_or_default(), node.disk.durable.clone());
        node.disk.discard_tail(from);
        // The state machine had not made those entries durable.
        if node.machine.applied >= from {
            node.machine = Machine::replay(&self.checks.chosen()[..from as usize - 1]);
        }
    }

    /// Damages or scrubs a node, and schedules the next time.
    pub(super) fn decay(&mut self) -> Result<(), Breach> {
        let Some(interval) = self.extremes.damage_interval else { return Ok(()) };
        let after = self.around(interval);
        self.schedule(after, Scheduled::Decay);
        let victim = self.draw_victim();
        if let Some(entry) = self.node(victim).damaged_entry() {
            let is_scrubbed = self.node(victim).driver.is_some() && self.rng.bool();
            return if is_scrubbed { self.found_damage(victim, entry.index) } else { Ok(()) };
        }
        let node = self.node(victim);
        let is_formed = node.disk.hard_state.and_then(|state| state.identity).is_some_and(|identity| identity.formed);
        let is_spare = is_formed && node.repair.is_none() && self.may_wipe(victim) && self.may_lose(victim);
        if !is_spare || !self.occurs(Fault::Wipe) {
            return Ok(());
        }
        match self.rng.u8(..8) {
            0 => self.stop_for_repair(victim, Damage::Lost),
            1 => self.damage_state(victim, Damage::State),
            2 => self.damage_state(victim, Damage::Diverged),
            3 => self.crash_with_damaged_tail(victim),
            _ => {
                let log = &self.node(victim).disk.durable;
                let (first, last) = (log.purged().index + 1, log.last_index());
                if first <= last {
                    // The newest entries may be neither applied nor committed.
                    let index = if self.rng.bool() { last } else { self.rng.u64(first..=last) };
                    self.damage_entry(victim, index);
                }
                Ok(())
            }
        }
    }

    /// A node whose durable state is ahead of its log does not start, so only later entries are damaged.
    fn crash_with_damaged_tail(&mut self, id: NodeId) -> Result<(), Breach> {
        let synced = self.node(id).machine.synced;
        self.crash_for_a_while(id)?;
        let Node { disk, shelf, .. } = self.node(id);
        let snapshots = shelf.newest.iter().chain(&shelf.marked).map(|snapshot| snapshot.at.index);
        let (first, last) = (snapshots.fold(synced.max(1), u64::max) + 1, disk.durable.last_index());
        if first <= last {
            let from = self.rng.u64(first..=last);
            self.damage_tail(id, from);
        }
        Ok(())
    }

    /// Stops the node immediately. A real node may serve a wrong state until a check detects it, but no law could allow
    /// that.
    fn damage_state(&mut self, id: NodeId, damage: Damage) -> Result<(), Breach> {
        self.stop_for_repair(id, damage)?;
        let node = self.node_mut(id);
        node.machine.written = [0; KEYS];
        if let Some(snapshot) = node.shelf.newest.as_mut().filter(|_| damage == Damage::Diverged) {
            *snapshot = Arc::new(Snapshot { written: [0; KEYS], ..(**snapshot).clone() });
        }
        Ok(())
    }

    /// A scrub, or a read for a follower, has failed at entry `last`. Each time, the node takes one step towards purging it.
    pub(super) fn found_damage(&mut self, id: NodeId, last: u64) -> Result<(), Breach> {
        let node = self.node(id);
        match node.shelf.newest.as_ref().map(|snapshot| snapshot.at).filter(|at| at.index >= last) {
            Some(snapshot) => {
                self.trace.note(id, What::PurgesDamage, &[last]);
                self.give(id, Input::PurgeDamaged { last, snapshot })
            }
            None if node.machine.applied >= last => self.begin_snapshot(id),
            None => self.stop_for_repair(id, Damage::Log { through: last }),
        }
    }

    pub(super) fn stop_for_repair(&mut self, id: NodeId, damage: Damage) -> Result<(), Breach> {
        self.enter(id, Stage::Found { damage, attempts: 0 });
        self.crash_for_a_while(id)
    }
}

impl Node {
    /// The damaged entry, if a restart would find it in the log.
    pub(super) fn damaged_entry(&self) -> Option<LogId> {
        self.damaged.filter(|id| self.disk.durable.entry(id.index).is_some_and(|entry| entry.id() == *id))
    }

    /// The index at which reading `entries` from the disk fails.
    pub(super) fn unreadable(&self, entries: &[Entry]) -> Option<u64> {
        self.damaged_entry().filter(|id| entries.iter().any(|entry| entry.id() == *id)).map(|id| id.index)
    }

    /// Whether this data directory may have to be discarded, or cannot vote for every up-to-date candidate.
    pub(super) fn is_damaged(&self) -> bool {
        self.disk.is_in_doubt
            || self.damaged_entry().is_some()
            || !matches!(self.repair, None | Some(Stage::Rejoining { .. }))
    }
}
