//! Repairs at the start of a node, as `d-engine` performs them: from its own snapshot, from a peer's, or by rejoining.
//!
//! Each step is a separate event, so the cluster moves on in between, and a crash may follow any of them.

use std::sync::Arc;

use d_engine_core::HardState;

use super::Breach;
use super::faults::Fault;
use super::node::{Machine, Node};
use super::schedule::Scheduled;
use super::snapshots::Snapshot;
use super::trace::What;
use super::world::World;
use crate::{Change, Mutant, NodeId, Role};

/// How often a node looks for a peer's snapshot before it rejoins instead.
const DOWNLOAD_ATTEMPTS: u8 = 8;
/// The time between two requests of a rejoining node, in microseconds.
const ASK_INTERVAL: u64 = 200_000;

/// What is wrong with a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Damage {
    /// Entries up to `through` cannot be read.
    Log { through: u64 },
    /// The state cannot be read, but the snapshot and the log may rebuild it.
    State,
    /// The state is wrong, and so is the snapshot.
    Diverged,
    /// A vote or an acknowledged entry may be lost.
    Lost,
}

/// The marker of a repair. It survives a crash, except for `attempts` and `done`.
#[derive(Debug, Clone)]
pub(super) enum Stage {
    Found {
        damage: Damage,
        attempts: u8,
    },
    /// A peer's snapshot is downloaded, and `done` steps of its installation are complete.
    Installing {
        snapshot: Arc<Snapshot>,
        done: u8,
    },
    SettingAside,
    /// The disk is new, and the node asks to replace incarnation `former`.
    Rejoining {
        former: u128,
    },
}

impl World {
    pub(super) fn enter(&mut self, id: NodeId, stage: Stage) {
        let (number, index) = match &stage {
            Stage::Found { damage: Damage::Log { through }, .. } => (0, *through),
            Stage::Found { damage: Damage::State | Damage::Diverged, .. } => (1, 0),
            Stage::Found { damage: Damage::Lost, .. } => (2, 0),
            Stage::Installing { snapshot, done, .. } => (3 + u64::from(*done), snapshot.at.index),
            Stage::SettingAside => (7, 0),
            Stage::Rejoining { .. } => (8, 0),
        };
        self.trace.note(id, What::Repair, &[number, index]);
        self.node_mut(id).repair = Some(stage);
    }

    /// Takes the next step of a repair, if one is due. Returns whether the node may start; otherwise the next step is scheduled.
    pub(super) fn repair(&mut self, id: NodeId) -> Result<bool, Breach> {
        let Some(stage) = self.node(id).repair.clone() else { return Ok(true) };
        match stage.clone() {
            Stage::Rejoining { .. } => return Ok(true),
            _ if self.node(id).loss.is_some() => return Ok(false),
            Stage::Found { damage, attempts } => self.begin_repair(id, damage, attempts),
            Stage::Installing { snapshot, done } => self.install_from_peer(id, snapshot, done)?,
            Stage::SettingAside => self.set_aside(id),
        }
        // The pending starts of this life must not each take steps.
        self.node_mut(id).life += 1;
        let mut after = self.rng.u64(0..=2 * self.profile.sync_max);
        if self.profile.is_on(Fault::CrashMidStep) && self.rng.u8(..4) == 0 && self.occurs(Fault::CrashMidStep) {
            self.faults.add(Fault::CrashMidStep);
            after = self.profile.outage(&mut self.rng);
            // The step has taken effect, but the marker may not say so yet.
            let is_marked = self.rng.bool();
            match &mut self.node_mut(id).repair {
                Some(Stage::Installing { done, .. }) if is_marked || *done > 0 => *done = 0,
                Some(Stage::Rejoining { .. }) => {}
                marker if !is_marked => *marker = Some(stage),
                _ => {}
            }
        } else if matches!(self.node(id).repair, Some(Stage::Found { .. })) {
            after += self.node(id).config.heartbeat_interval.as_micros() as u64;
        }
        let life = self.node(id).life;
        self.schedule(after, Scheduled::Restart { node: id, life });
        Ok(false)
    }

    fn begin_repair(&mut self, id: NodeId, damage: Damage, attempts: u8) {
        let node = self.node_mut(id);
        let own = node.shelf.newest.as_ref().map(|snapshot| snapshot.at).unwrap_or_default();
        let needed = match damage {
            Damage::Log { through } if through <= own.index => {
                node.disk.resume_purge(own);
                return self.end_repair(id);
            }
            Damage::State => {
                node.machine = Machine::default();
                return self.end_repair(id);
            }
            Damage::Lost => {
                if self.leader().is_some_and(|leader| self.are_connected(id, leader)) {
                    self.enter(id, Stage::SettingAside);
                }
                return;
            }
            // The snapshot may be older than the node's own state: the log supplies the rest.
            Damage::Log { through } => through.max(node.disk.durable.purged().index),
            Damage::Diverged => node.disk.durable.purged().index,
        };
        let peer = self.rng.u64(1..=self.size());
        match self.download(id, peer).filter(|(snapshot, _)| snapshot.at.index >= needed) {
            Some((snapshot, term)) => {
                if let Some(state) = self.node_mut(id).disk.hard_state.as_mut().filter(|state| state.term < term) {
                    *state = HardState::new(term, None, state.identity);
                }
                self.enter(id, Stage::Installing { snapshot: Arc::new(snapshot), done: 0 });
            }
            None if attempts < DOWNLOAD_ATTEMPTS => {
                self.node_mut(id).repair = Some(Stage::Found { damage, attempts: attempts + 1 });
            }
            None => self.enter(id, Stage::Found { damage: Damage::Lost, attempts: 0 }),
        }
    }

    /// A snapshot of a peer's state, and the peer's term. This needs neither a leader nor a quorum.
    fn download(&self, id: NodeId, peer: NodeId) -> Option<(Snapshot, u64)> {
        let Node { machine, driver, .. } = self.node(peer);
        let raft = driver.as_ref()?.raft();
        let at = self.checks.id_of(machine.applied);
        let membership = machine.membership.clone()?;
        let snapshot = Snapshot { at, membership, configured_at: at.index, written: machine.written };
        (raft.role() != Role::Failed && self.are_connected(id, peer)).then_some((snapshot, raft.term))
    }

    fn are_connected(&self, one: NodeId, other: NodeId) -> bool {
        !self.network.is_cut(one, other) && !self.network.is_cut(other, one)
    }

    /// The incarnation stays, so the vote and every entry after the snapshot must stay too.
    fn install_from_peer(&mut self, id: NodeId, snapshot: Arc<Snapshot>, done: u8) -> Result<(), Breach> {
        let node = &mut self.nodes[id as usize - 1];
        match done {
            0 => (node.machine, node.shelf) = Default::default(),
            1 => {
                self.checks.installing(id, node.machine.applied, &snapshot)?;
                node.machine.install(&snapshot);
                node.shelf.newest = Some(Arc::clone(&snapshot));
            }
            2 => {
                node.disk.resume_purge(snapshot.at);
                if node.config.breaks(Mutant::RepairDropsLaterEntries) {
                    node.disk.drop_entries();
                }
            }
            _ => {
                self.checks.repaired += 1;
                self.end_repair(id);
                return Ok(());
            }
        }
        self.enter(id, Stage::Installing { snapshot, done: done + 1 });
        Ok(())
    }

    fn set_aside(&mut self, id: NodeId) {
        let former = self.node(id).incarnation().unwrap_or_default();
        self.empty_disk(id);
        self.enter(id, Stage::Rejoining { former });
        self.schedule(ASK_INTERVAL, Scheduled::Rejoin { node: id, former });
    }

    /// Asks the leader to replace the former incarnation, and then to promote the new one, until the node votes.
    ///
    /// A real leader also waits until the former incarnation has been silent for a while. Safety must not depend on that.
    pub(super) fn rejoin(&mut self, id: NodeId, former: u128) -> Result<(), Breach> {
        let node = self.node(id);
        if node.loss.is_some() || !matches!(node.repair, Some(Stage::Rejoining { former: it }) if it == former) {
            return Ok(());
        }
        let incarnation = node.incarnation().filter(|_| node.driver.is_some());
        self.schedule(ASK_INTERVAL, Scheduled::Rejoin { node: id, former });
        let leader = self.leader().filter(|leader| self.are_connected(id, *leader));
        let (Some(leader), Some(incarnation)) = (leader, incarnation) else { return Ok(()) };
        let Some(raft) = self.node(leader).driver.as_ref().map(|driver| driver.raft()) else { return Ok(()) };
        let Some((base, membership)) = raft.newest_membership() else { return Ok(()) };
        let change = match membership.member(id) {
            Some(member) if member.incarnation != incarnation => {
                Change::Replace { old: id, node: id, incarnation, address: member.address.clone() }
            }
            Some(_) if !membership.is_voter(id) => Change::Promote { node: id },
            _ if base > raft.commit => return Ok(()),
            // It votes, or the operator has removed it.
            member => {
                self.checks.rejoined += u64::from(member.is_some());
                self.end_repair(id);
                return Ok(());
            }
        };
        if self.is_sound(membership, &change) {
            self.request_change(leader, Some(base), change)?;
        }
        Ok(())
    }

    fn end_repair(&mut self, id: NodeId) {
        self.trace.note(id, What::Repair, &[9]);
        self.node_mut(id).repair = None;
    }
}
