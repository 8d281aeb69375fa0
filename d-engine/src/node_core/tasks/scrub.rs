//! The scrub: a thread that periodically reads everything that the node has stored, and repairs the damage that it finds.
//!
//! | Damaged | Repair |
//! |---|---|
//! | A file of which the store has an intact copy, usually in memory | The store writes it again |
//! | A snapshot | A new snapshot |
//! | Applied log entries | A snapshot and its purge |
//! | Anything else | The node stops, and its next start repairs it. Without `repair.automatic`, it only reports the damage |

use std::sync::Arc;
use std::sync::mpsc::{TryRecvError, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use d_engine_api::ScrubReport;
use d_engine_core::command::unix_time_ms;
use d_engine_core::{Error, LogStore, MetaStore, Result, Scrubber, StateMachine};
use tokio::runtime::Handle;

use crate::damage::{Damage, Method, is_damage, unless_panic};
use crate::node_core::NodeCore;
use crate::util::threads::spawn;

/// The first scrub comes early, so that a node that is restarted daily is scrubbed too.
const FIRST_DELAY_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How many purges one scrub attempts. The last ones cover all applied entries.
const PURGES_MAX: usize = 3;

/// What a scrub reads, in addition to the snapshots.
pub(crate) struct Scrubbed {
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) meta: Arc<dyn MetaStore>,
    pub(crate) machine: Arc<dyn StateMachine>,
}

impl NodeCore {
    /// Starts the scrub's thread, unless scrubs are off. Once the node refuses calls, unpark the thread to end it.
    pub(super) fn start_scrubs(self: &Arc<Self>, stores: Scrubbed) -> Option<JoinHandle<()>> {
        let interval = Duration::from_millis(self.config.repair.scrub_interval_ms);
        if interval.is_zero() {
            return None;
        }
        let mut scrub = Scrub { node: Arc::clone(self), runtime: Handle::current(), bytes: 0, paced: Instant::now() };
        let run = move || {
            let mut delay = interval.min(FIRST_DELAY_MAX);
            while scrub.sleep(delay).is_ok() && scrub.run(&stores).is_ok() {
                delay = interval;
            }
        };
        let started = spawn(format!("d-engine-{}-scrub", self.id()), run, drop);
        started.inspect_err(|error| tracing::warn!(node = self.id(), %error, "cannot start the scrub's thread")).ok()
    }
}

struct Scrub {
    node: Arc<NodeCore>,
    runtime: Handle,
    /// Read by the current scrub.
    bytes: u64,
    /// The time at which the rate limit allows the next read.
    paced: Instant,
}

impl Scrub {
    /// Scrubs everything once. Fails only if the node has stopped.
    fn run(&mut self, Scrubbed { log, meta, machine }: &Scrubbed) -> Result<()> {
        (self.bytes, self.paced) = (0, Instant::now());
        // The snapshots come first, because the other repairs rely on them.
        let snapshots = self.scrub_snapshots(&**log)?;
        let hard_state = self.read(|scrub| meta.scrub(scrub))?.map(|error| (Damage::Lost, error));
        let entries = self.scrub_log(&**log, &**machine)?;
        let state = self.read(|scrub| machine.scrub(scrub))?.map(|error| (Damage::State, error));

        let (node, found) = (&self.node, hard_state.or(entries).or(state));
        // A node without peers can rebuild only its state, and needs an intact snapshot for that. With any other damage, it might not start again.
        let has_peers = node.view.status().membership.members.len() > 1;
        let can_rebuild = snapshots.is_none();
        let stops = |damage| node.config.repair.automatic && (has_peers || damage == Damage::State && can_rebuild);
        let remedy = |damage: Damage| match (stops(damage), has_peers) {
            (true, _) => "The node stops, and repairs itself when it starts again",
            (false, true) => {
                "Set repair.automatic = true and restart the node, or replace it with `d-engine member replace`"
            }
            (false, false) => {
                "Save the state with `d-engine snapshot save` before you stop the node, and restore it elsewhere"
            }
        };
        let mut report = ScrubReport::default();
        (report.at_ms, report.bytes) = (unix_time_ms(), self.bytes);
        report.damage = found.as_ref().map(|(damage, error)| format!("{error}. {}", remedy(*damage))).or(snapshots);
        match &report.damage {
            Some(damage) => tracing::error!(node = node.id(), damage, "the scrub left damage unrepaired"),
            None => tracing::debug!(node = node.id(), bytes = self.bytes, "the scrub finished"),
        }
        node.view.note_scrub(report);
        if let Some((damage, error)) = found.filter(|(damage, _)| stops(*damage)) {
            node.events.report_damage(damage, error.to_string());
        }
        Ok(())
    }

    /// Returns the damage that is left, with its remedy.
    fn scrub_snapshots(&mut self, log: &dyn LogStore) -> Result<Option<String>> {
        let store = Arc::clone(&self.node.snapshots);
        let mut found = Vec::new();
        for record in store.kept() {
            found.extend(self.read(|scrub| store.check(&record, scrub))?);
        }
        // A snapshot that was unreadable at the start, or was found damaged by an earlier scrub, is no longer among those kept.
        if let Err(error) = store.check_covers(log.purged()) {
            if found.is_empty() {
                found.push(error);
            }
            let node = Arc::clone(&self.node);
            if let Err(why) = self.wait_for(async move { node.snapshot().await })? {
                return Ok(Some(format!("{}; {why}. Fix that, and run `d-engine snapshot make`", found[0])));
            }
        }
        found.into_iter().for_each(|damage| self.record(&damage));
        Ok(None)
    }

    fn scrub_log(&mut self, log: &dyn LogStore, machine: &dyn StateMachine) -> Result<Option<(Damage, Error)>> {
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
                let purge = async move { (node.purge_damaged(last, &error).await, error) };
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
    fn read(&mut self, scrub: impl FnOnce(&mut Self) -> Result<()>) -> Result<Option<Error>> {
        let dir = self.node.config.node.data_dir.clone();
        let result = unless_panic(&dir, || scrub(self));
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
        let within = self.runtime.enter();
        self.node.spawn(async move { drop(sender.send(task.await)) });
        drop(within);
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
        self.sleep(self.paced - now)
    }

    fn repaired(&mut self, damage: Error) {
        tracing::error!(node = self.node.id(), error = %damage, "the scrub found damage");
        self.record(&damage);
    }
}

fn stopped() -> Error {
    Error::backend("the node has stopped")
}
