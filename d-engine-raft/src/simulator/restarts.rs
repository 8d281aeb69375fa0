//! Starts, crashes and pauses.

use super::Breach;
use super::extremes::draw_other_settings;
use super::faults::Fault;
use super::holds::Hold;
use super::losses::Loss;
use super::mask::Disturbance;
use super::node::{Clock, MILLION, Machine, draw_config};
use super::repair::Stage;
use super::schedule::Scheduled;
use super::trace::What;
use super::world::World;
use crate::{Boot, Config, Driver, Input, Mutant, NodeId, Restored};

impl World {
    /// Starts a node with what its disk holds.
    pub(super) fn start(&mut self, id: NodeId) -> Result<(), Breach> {
        let mut boot = Boot { seed: self.rng.u64(..), incarnation: self.rng.u128(..), cluster: self.rng.u128(..) };
        let drift = self.profile.drift_ppm;
        let rate = MILLION + self.rng.u64(0..=drift) - self.rng.u64(0..=drift);
        let clock = Clock { began: self.now, origin: self.rng.u64(0..MILLION * 1000), rate };
        let node = self.node(id);
        if node.driver.is_some() || node.loss == Some(Loss::Dead) || !self.repair(id)? {
            return Ok(());
        }
        let restored = self.restored(id);
        if !self.resume_installation(id, &restored)? {
            let life = self.node(id).life;
            let after = self.profile.outage(&mut self.rng);
            self.schedule(after, Scheduled::Restart { node: id, life });
            return Ok(());
        }
        if let Some(Stage::Rejoining { former }) = self.node(id).repair
            && self.node(id).config.breaks(Mutant::RejoinKeepsIncarnation)
        {
            boot.incarnation = former;
        }
        let restored = self.restored(id);
        if self.profile.upgrades && self.rng.u8(..4) == 0 && self.occurs(Disturbance::Operator) {
            self.node_mut(id).config.feature_level += 1;
        }
        let earlier = self.maybe_change_settings(id);
        self.keep_lost(id);
        let node = &mut self.nodes[id as usize - 1];
        let (applied, last) = (node.machine.applied, node.disk.durable.last());
        let term = node.disk.hard_state.map_or(0, |state| state.term);
        self.trace.note(id, What::Started, &[term, last.term, last.index, applied]);
        node.clock = clock;
        let now = clock.local(self.now);
        let mut driver = Driver::new(node.config.clone(), restored.clone(), boot, now);
        if let (Err(_), Some(earlier)) = (&driver, earlier) {
            // The new settings are rejected, so the operator restores the old ones.
            node.config = earlier;
            driver = Driver::new(node.config.clone(), restored, boot, now);
        }
        let mut driver =
            driver.map_err(|error| Breach::new("An Honest Disk Is Accepted", format!("node {id}: {error}")))?;
        self.checks.keeps_index(node, &driver)?;
        if node.disk.is_in_doubt {
            driver.handle(now, if node.disk.is_copy { Input::Copy } else { Input::LogInDoubt });
        }
        driver.handle(now, Input::RecordedLineage(node.lineage.clone()));
        node.driver = Some(driver);
        node.timer_at = u64::MAX;
        self.checks.started(id, &node.disk.hard_state);
        self.shake_hands(id);
        self.maybe_ask_at_once(id);
        self.run_node(id)?;
        match self.node(id) {
            node if node.driver.is_some() && !node.is_paused => self.checks.configured(node),
            _ => Ok(()),
        }
    }

    /// Possibly changes the settings of a stopped node. If so, returns the previous ones.
    fn maybe_change_settings(&mut self, id: NodeId) -> Option<Config> {
        if !self.extremes.changes_settings || self.rng.bool() || !self.occurs(Fault::Settings) {
            return None;
        }
        self.faults.add(Fault::Settings);
        let fresh = draw_config(&mut self.rng, &self.options);
        let earlier = self.node(id).config.clone();
        let other = draw_other_settings(&mut self.rng, &earlier, fresh);
        let [min, max] = [other.election_timeout_min, other.election_timeout_max].map(|time| time.as_millis() as u64);
        self.trace.note(id, What::Injected(Fault::Settings), &[min, max]);
        self.node_mut(id).config = other;
        Some(earlier)
    }

    /// The state that a starting node finds. A state machine that is behind the newest snapshot is restored from it.
    fn restored(&mut self, id: NodeId) -> Restored {
        let node = &mut self.nodes[id as usize - 1];
        if let Some(snapshot) = &node.shelf.newest
            && node.machine.applied < snapshot.at.index
        {
            node.machine.install(snapshot);
        }
        let restored = Restored {
            hard_state: node.disk.hard_state,
            log: node.disk.summary(),
            snapshot: node.shelf.newest.as_ref().map(|snapshot| (snapshot.at, (*snapshot.membership).clone())),
            last_applied: node.ahead.unwrap_or_else(|| self.checks.id_of(node.machine.applied)),
        };
        match &node.shelf.newest {
            Some(snapshot) => restored.configured_at(snapshot.configured_at),
            None => restored,
        }
    }

    /// A node loses power: the machine and the disk keep what is synced, and perhaps some of what is not.
    pub(super) fn crash_node(&mut self, id: NodeId, survive: Option<usize>) -> Result<(), Breach> {
        let checks = &mut self.checks;
        let rng = &mut self.rng;
        let node = &mut self.nodes[id as usize - 1];
        let Some(driver) = node.driver.take() else { return Ok(()) };
        node.life += 1;
        (node.is_paused, node.is_wake_scheduled, node.crash_after) = (false, false, None);
        (node.last_role, node.last_commit) = ((None, 0), 0);
        node.hold = Hold::default();
        node.inbox.clear();
        node.announcement = None;
        // The runtime records the lineage without an fsync, so a crash may leave an older one.
        if !self.steps.is_multiple_of(4) {
            node.lineage = driver.raft().lineage_to_record().unwrap_or_default();
        }
        node.waiting.clear();
        node.reading.clear();
        node.shelf.building = None;
        node.leader_checks.crash();
        node.configured_at = driver.raft().newest_membership().map(|(index, membership)| (index, membership.clone()));
        let receipt = node.shelf.receipt.take();
        let unsynced = node.disk.unsynced_steps();
        let survive = survive.unwrap_or_else(|| if rng.bool() { rng.usize(0..=unsynced) } else { 0 }).min(unsynced);
        node.disk.lose_power(survive, |write, steps, hard, log| checks.landing(id, write, steps, hard, log))?;
        let kept = if rng.bool() { node.machine.applied } else { rng.u64(node.machine.synced..=node.machine.applied) };
        if node.ahead.is_none() {
            node.machine = Machine::replay(&checks.chosen()[..kept as usize]);
        }
        let last = node.disk.durable.last();
        self.trace.note(id, What::Crashed, &[survive as u64, unsynced as u64, last.term, last.index]);
        if let Some(receipt) = receipt {
            self.answer_sender(receipt, id, None);
        }
        Ok(())
    }

    /// Resumes a paused node.
    pub(super) fn wake_up(&mut self, id: NodeId) -> Result<(), Breach> {
        if !std::mem::take(&mut self.node_mut(id).is_paused) {
            return Ok(());
        }
        self.trace.note(id, What::Resumed, &[]);
        let now = self.now;
        self.node_mut(id).leader_checks.wake_up(now);
        self.timer_fires(id)?;
        self.run_node(id)
    }
}
