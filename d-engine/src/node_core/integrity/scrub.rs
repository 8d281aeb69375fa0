//! The scrub: a thread that periodically reads everything that the node has stored, and repairs the damage that it finds.
//!
//! | Damaged | Repair |
//! |---|---|
//! | A file of which the store has an intact copy, usually in memory | The store writes it again |
//! | A snapshot | A new snapshot |
//! | Applied log entries | A snapshot and its purge |
//! | The hard state | It is saved again from memory |
//! | Anything else | With `repair.automatic`, the node stops once it can be spared, and its next start repairs it |
//!
//! Data counts as damaged only if it is still unreadable after a pause.

use std::sync::Arc;
use std::sync::mpsc::{TryRecvError, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use d_engine_api::ScrubReport;
use d_engine_core::{Error, LogStore, MetaStore as _, Result, Scrubber};
use d_engine_types::command::unix_time_ms;
use tokio::runtime::Handle;

use super::Integrity;
use super::repair_stop::{RETRY_MAX, Rebuild, has_material};
use crate::damage::{Damage, Method, is_damage, unless_panic};
use crate::disk::hard_state::RememberedMeta;
use crate::machine::Machine;
use crate::node_core::NodeCore;
use crate::space::long_read::LongRead;
use crate::util::threads::spawn;

/// The first scrub comes early, so that a node that is restarted daily is scrubbed too.
const FIRST_DELAY_MAX: Duration = Duration::from_secs(60);
/// The pause before a failed read is retried, unless scrubs are more frequent. It outlasts the failover of a network volume.
const PAUSE_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How many purges one scrub attempts. The last ones cover all applied entries.
const PURGES_MAX: usize = 3;
const STATE_UNREAD: &str = "the state machine reported no reads of its database; implement StateMachine::scrub";

/// What a scrub reads, in addition to the snapshots.
pub(crate) struct Scrubbed {
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) meta: Arc<RememberedMeta>,
    pub(crate) machine: Arc<Machine>,
}

/// Starts the scrub's thread, unless scrubs are off. Once the node refuses calls, unpark the thread to end it.
pub(super) fn start_scrubs(integrity: &Arc<Integrity>, stores: Scrubbed) -> Option<JoinHandle<()>> {
    let core = &integrity.core;
    let interval = Duration::from_millis(core.config.repair.scrub_interval_ms);
    if interval.is_zero() {
        return None;
    }
    let mut scrub = Scrub {
        node: Arc::clone(core),
        integrity: Arc::clone(integrity),
        runtime: Handle::current(),
        pause: interval.min(PAUSE_MAX),
        has_paused: false,
        skipped: None,
        bytes: 0,
        paced: Instant::now(),
        state_read: None,
    };
    let run = move || drop(scrub.repeat(&stores, interval));
    let started = spawn(format!("d-engine-{}-scrub", core.id()), run, drop);
    started.inspect_err(|error| tracing::warn!(node = core.id(), %error, "cannot start the scrub's thread")).ok()
}

struct Scrub {
    node: Arc<NodeCore>,
    integrity: Arc<Integrity>,
    runtime: Handle,
    pause: Duration,
    /// The current store has read its damaged data again after a pause.
    has_paused: bool,
    /// Why the current scrub could not read a store, if the reason is not damage.
    skipped: Option<String>,
    /// Read by the current scrub.
    bytes: u64,
    /// The time at which the rate limit allows the next read.
    paced: Instant,
    /// Set while a state on disk is being read.
    state_read: Option<LongRead>,
}

impl Scrub {
    /// Scrubs until the node stops. The members take turns, so that a fault of their shared storage does not meet several scrubs.
    fn repeat(&mut self, stores: &Scrubbed, interval: Duration) -> Result<()> {
        let first = interval.min(FIRST_DELAY_MAX);
        self.sleep(first)?;
        let members = self.node.view.status().membership.members.clone();
        let turn = members.iter().filter(|member| member.node < self.node.id()).count();
        let phase = turn as f64 / members.len().max(turn + 1) as f64;
        self.sleep(first.mul_f64(phase))?;
        let (mut delay, mut retry) = (interval.mul_f64(1.0 - phase), self.pause);
        loop {
            let is_undamaged = self.run(stores)?;
            if is_undamaged && self.skipped.is_none() {
                retry = self.pause;
                self.sleep(std::mem::replace(&mut delay, interval))?;
            } else {
                // The fault may pass, or the node may become free to stop.
                self.sleep(retry)?;
                retry = (retry * 2).min(if is_undamaged { interval } else { interval.min(RETRY_MAX) });
            }
        }
    }

    /// Scrubs everything once, and returns whether no damage is left. Fails only if the node has stopped.
    fn run(&mut self, Scrubbed { log, meta, machine }: &Scrubbed) -> Result<bool> {
        self.bytes = 0;
        self.paced = Instant::now();
        self.skipped = None;
        // The snapshots come first, because the other repairs rely on them.
        let snapshots = self.scrub_snapshots(&**log)?;
        let hard_state = self.scrub_hard_state(meta)?;
        let entries = self.scrub_log(&**log, machine)?;
        let has_own_database = machine.has_own_database() && machine.last_applied().index > 0;
        let bytes_before = self.bytes;
        self.state_read = machine.needs_wide_margins().then(|| LongRead::begin(&self.node.view.space));
        let state = self.read(|scrub| machine.scrub(scrub))?.map(|error| (Damage::State, error));
        self.state_read = None;

        let node = Arc::clone(&self.node);
        if state.is_some() || self.skipped.is_none() {
            node.snapshots.note_damaged_state(state.is_some());
        }
        if state.is_none()
            && self.skipped.is_none()
            && node.view.unreadable_state().is_none()
            && node.snapshots.corrupt_builds().borrow().is_none()
            && let Err(error) = node.events.journal().cancel_rebuild()
        {
            tracing::warn!(node = node.id(), %error, "cannot remove the marker of damage that has passed");
        }
        let mut report = ScrubReport::default();
        report.damage = match hard_state.or(entries).or(state) {
            Some((damage, error)) => Some(format!("{error}. {}", self.repair(damage, &error)?)),
            // A store that refuses all calls after finding damage is not repaired by that.
            None if self.skipped.is_some() => snapshots.or_else(|| node.view.maintenance().scrub?.damage),
            None => snapshots,
        };
        let is_state_unread = has_own_database && self.bytes == bytes_before && report.damage.is_none();
        report.skipped = self.skipped.clone().or_else(|| is_state_unread.then(|| STATE_UNREAD.to_owned()));
        (report.at_ms, report.bytes) = (unix_time_ms(), self.bytes);
        match &report.damage {
            Some(damage) => tracing::error!(node = node.id(), damage, "the scrub left damage unrepaired"),
            None => tracing::debug!(node = node.id(), bytes = self.bytes, "the scrub finished"),
        }
        let is_intact = report.damage.is_none();
        node.view.note_scrub(report);
        Ok(is_intact)
    }

    /// Stops the node for a repair if that is allowed and harmless. Otherwise, this returns the remedy.
    fn repair(&self, damage: Damage, error: &Error) -> Result<String> {
        // The node may keep running without a marker until an operator restarts it.
        self.node.events.journal().progress.try_to_record();
        let node = &self.node;
        let why = error.to_string();
        let has_peers = node.view.status().membership.members.len() > 1;
        // A node without peers can rebuild only its state. With any other damage, it might not start again.
        let rebuild = match damage == Damage::State && has_material(node) {
            false => Rebuild::Impossible,
            true if self.skipped.is_some() => Rebuild::Unverified,
            true => Rebuild::Verified,
        };
        match (node.config.repair.automatic, has_peers) {
            (true, _) if has_peers || rebuild != Rebuild::Impossible => {
                let integrity = Arc::clone(&self.integrity);
                self.wait_for(async move { integrity.stop_for_repair(damage, why, rebuild).await })
            }
            (_, true) => {
                Ok("Set repair.automatic = true and restart the node, or replace it (`d-engine member replace` or Node::replace)"
                    .into())
            }
            (_, false) if damage == Damage::State && !node.snapshots.can_rebuild_state() => {
                Ok("The node keeps running, but has neither a second copy of its state nor a peer. Restore a backup"
                    .into())
            }
            (_, false) => {
                Ok("Save the state (`d-engine snapshot save` or Node::fetch_snapshot) before you stop the node, and restore it elsewhere"
                    .into())
            }
        }
    }

    /// The running node knows its vote, so nothing is lost even if the store stays unreadable.
    fn scrub_hard_state(&mut self, meta: &RememberedMeta) -> Result<Option<(Damage, Error)>> {
        let Some(error) = self.read(|scrub| meta.scrub(scrub))? else { return Ok(None) };
        let dir = &self.node.config.node.data_dir;
        if unless_panic(dir, || meta.rewrite().and_then(|()| meta.scrub(&mut ()))).is_err() {
            return Ok(Some((Damage::Unwritable, error)));
        }
        self.record(&error);
        Ok(None)
    }

    /// Returns the damage that is left, with its remedy.
    fn scrub_snapshots(&mut self, log: &dyn LogStore) -> Result<Option<String>> {
        let store = Arc::clone(&self.node.snapshots);
        let mut found = Vec::new();
        for record in store.kept() {
            found.extend(self.read(|scrub| store.check(&record, scrub))?);
        }
        // A snapshot that was unreadable at the start, or was found damaged by an earlier scrub, is no longer among those kept.
        if let Err(error) = store.check_covers(log.purged().index) {
            if found.is_empty() {
                found.push(error);
            }
            let node = Arc::clone(&self.node);
            if let Err(why) = self.wait_for(async move { node.take_snapshot().await })? {
                return Ok(Some(format!(
                    "{}; {why}. Fix that, and take a snapshot (`d-engine snapshot make` or Node::snapshot)",
                    found[0]
                )));
            }
        }
        found.into_iter().for_each(|damage| self.record(&damage));
        Ok(None)
    }

    fn scrub_log(&mut self, log: &dyn LogStore, machine: &Machine) -> Result<Option<(Damage, Error)>> {
        let (runtime, mut purges) = (self.runtime.clone(), 0);
        while let Some(mut error) = self.read(|scrub| runtime.block_on(log.scrub(scrub)))? {
            let through = match &error {
                Error::Corrupt { indexes: Some(indexes), .. } => *indexes.end(),
                _ => log.last_index(),
            };
            // A snapshot ends at the last command, which may precede the last applied entry.
            let applied = machine.last_applied().index;
            let last = if purges == 0 { through.min(applied) } else { applied };
            if purges < PURGES_MAX && last > log.purged().index {
                let node = Arc::clone(&self.node);
                let purge = async move { (node.purger().purge(last, &error).await, error) };
                let purged;
                (purged, error) = self.wait_for(purge)?;
                purges += 1;
                match purged {
                    Ok(()) => continue,
                    Err(why) => tracing::warn!(node = self.node.id(), why, "cannot purge the damaged log entries"),
                }
            }
            return Ok(Some((Damage::Log { through }, error)));
        }
        Ok(None)
    }

    /// Runs the scrub of one store, and returns the damage that it has left.
    fn read(&mut self, scrub: impl Fn(&mut Self) -> Result<()>) -> Result<Option<Error>> {
        let dir = self.node.config.node.data_dir.clone();
        self.has_paused = false;
        let result = match unless_panic(&dir, || scrub(self)) {
            Err(first) if is_damage(&first) && !self.has_paused => {
                Scrubber::pause(self)?;
                match unless_panic(&dir, || scrub(self)) {
                    Err(Error::Poisoned { .. }) => Err(first),
                    second => second,
                }
            }
            result => result,
        };
        let node = self.node.id();
        match result {
            // The store may have failed only because the node is stopping.
            _ if self.has_stopped() => Err(stopped()),
            Ok(()) => Ok(None),
            Err(error) if is_damage(&error) => {
                tracing::error!(node, %error, "the scrub found damage");
                Ok(Some(error))
            }
            Err(error) => {
                tracing::warn!(node, %error, "the scrub skipped a store that it could not read");
                self.skipped.get_or_insert_with(|| error.to_string());
                Ok(None)
            }
        }
    }

    fn record(&self, damage: &Error) {
        tracing::warn!(node = self.node.id(), %damage, "the scrub repaired the damage; no data was lost, but check the disk");
        self.node.events.journal().record(Method::Rebuild, damage.to_string());
    }

    /// Runs a task of the node. Blocking on it here would delay a shutdown that blocks the runtime's only thread.
    fn wait_for<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> Result<T> {
        let (sender, receiver) = channel();
        self.node.spawn(async move { drop(sender.send(task.await)) });
        loop {
            self.sleep(POLL_INTERVAL)?;
            match receiver.try_recv() {
                Err(TryRecvError::Empty) => {}
                received => return received.map_err(|_| stopped()),
            }
        }
    }

    fn sleep(&self, time: Duration) -> Result<()> {
        let begun = Instant::now();
        while !self.has_stopped() {
            match time.saturating_sub(begun.elapsed()) {
                Duration::ZERO => return Ok(()),
                left => std::thread::park_timeout(left),
            }
        }
        Err(stopped())
    }

    fn has_stopped(&self) -> bool {
        !self.node.events.takes_calls() || self.node.view.has_failed()
    }
}

impl Scrubber for Scrub {
    fn pace(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes as u64;
        let (rate, now) = (self.node.config.repair.scrub_bytes_per_s.max(1), Instant::now());
        // Time that was spent on slow reads is not made up for with a burst.
        self.paced = now.max(self.paced + Duration::from_secs_f64(bytes as f64 / rate as f64));
        if self.state_read.map_or(Ok(false), |read| read.must_hurry(&self.node.view.space))? {
            self.paced = now;
        }
        self.sleep(self.paced - now)
    }

    fn pause(&mut self) -> Result<()> {
        tracing::warn!(node = self.node.id(), "a read of the scrub has failed; retrying after a pause");
        self.has_paused = true;
        self.sleep(self.pause)
    }

    fn repaired(&mut self, damage: Error) {
        tracing::error!(node = self.node.id(), error = %damage, "the scrub found damage");
        self.record(&damage);
    }
}

fn stopped() -> Error {
    Error::backend("the node has stopped")
}
