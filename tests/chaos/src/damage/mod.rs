//! Damage to the data directory of a node, which the cluster must repair without an operator.
//!
//! This file injects it under load, as faults of `--damage`. `trials` gives each random corruption a small cluster of its own, and
//! `majority` damages more nodes than a cluster can repair.

pub(crate) mod files;
pub(crate) mod majority;
mod small;
pub(crate) mod trials;

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::time::sleep;

use crate::faults::{Cluster, RECOVERY_TIMEOUT};
use crate::load::PREFIX;
use crate::network::Id;
use crate::node_logs::Event;
use crate::schedule::Kind;
use files::Role;

/// The delay of each fsync while a node waits to be killed, which makes the kill arrive before the next step of its repair.
const SLOW_FSYNC: Duration = Duration::from_millis(40);

impl Cluster {
    /// Damages a node, and waits until the cluster is whole again. False if the node has no file to which the fault applies.
    pub(crate) async fn damage(&mut self, kind: Kind, node: Id, rng: &mut Rng) -> Result<bool, String> {
        self.until_caught_up().await?;
        let position = self.nodes.check_logs()?;
        let was_intact = self.nodes.logs.damaged.insert(node);
        let data = self.nodes.processes.data(node);
        let is_done = match kind {
            Kind::Erase => self.nodes.processes.wipe(node).map(|()| true)?,
            Kind::Alter | Kind::KillInRepair => self.alter_record(node, rng).await?,
            Kind::KillInRejoin => {
                self.nodes.processes.kill(node)?;
                files::ruin(&data).map(|()| true).map_err(cannot_damage)?
            }
            Kind::FlipLog => self.corrupt(node, Role::Log, rng).await?,
            Kind::FlipHardState => self.corrupt(node, Role::HardState, rng).await?,
            Kind::FlipState => self.corrupt(node, Role::State, rng).await?,
            Kind::FlipSnapshot => self.corrupt(node, Role::Snapshot, rng).await?,
            Kind::FlipLabel => self.corrupt(node, Role::Label, rng).await?,
            other => return Err(format!("{other:?} damages no file")),
        };
        if is_done && matches!(kind, Kind::KillInRepair | Kind::KillInRejoin) {
            self.kill_at_each_step(node, position).await?;
        }
        self.nodes.start(node, false, &self.network)?;
        self.nodes.logs.excused_through = self.until_healed(node).await?;
        self.nodes.check_logs()?;
        if kind == Kind::KillInRejoin && files::ruined(&data).map_err(cannot_damage)? == 0 {
            return Err(format!("node {node} has deleted its damaged files"));
        }
        let outcome = Outcome::of(self, node, position);
        // Damage in a part of a file that is not in use may be found later.
        if outcome == Outcome::Rejoined || (was_intact && !is_done) {
            self.nodes.logs.damaged.remove(&node);
        }
        self.nodes.counts.extend(is_done.then(|| format!("damage {}", outcome.name())));
        Ok(is_done)
    }

    async fn corrupt(&mut self, node: Id, role: Role, rng: &mut Rng) -> Result<bool, String> {
        if matches!(role, Role::State | Role::Snapshot) {
            // If this fails, the node has an earlier snapshot, or the fault does not apply.
            let _ = self.client.make_snapshot_of(self.nodes.address(node)).await;
        }
        self.nodes.processes.kill(node)?;
        let corruption = files::corrupt(&self.nodes.processes.data(node), Some(role), rng).map_err(cannot_damage)?;
        Ok(corruption.inspect(|corruption| eprintln!("  node {node}: {}", corruption.text)).is_some())
    }

    /// Kills a node, and changes a value in its files. Until a check finds the difference, the node serves that value, so no client
    /// of the workload uses the key.
    async fn alter_record(&mut self, node: Id, rng: &mut Rng) -> Result<bool, String> {
        let value: String = std::iter::repeat_with(|| rng.alphanumeric()).take(32).collect();
        let started = Instant::now();
        while self.client.put(format!("{PREFIX}altered/{node}"), value.clone()).await.is_err() {
            self.keep_waiting(started, RECOVERY_TIMEOUT, "a write").await?;
        }
        self.until_caught_up().await?;
        self.nodes.processes.kill(node)?;
        files::alter(&self.nodes.processes.data(node), value.as_bytes()).map_err(cannot_damage)
    }

    /// Starts a damaged node, and kills it whenever its repair reaches a step for the first time, until the repair has ended.
    async fn kill_at_each_step(&mut self, node: Id, mut position: usize) -> Result<(), String> {
        let (started, mut steps) = (Instant::now(), BTreeSet::new());
        self.nodes.delay_fsyncs(&[node], SLOW_FSYNC)?;
        loop {
            self.nodes.start(node, false, &self.network)?;
            sleep(SLOW_FSYNC / 8).await;
            let end = self.nodes.read_logs();
            let (mut new_step, mut has_ended) = (None, false);
            for line in self.nodes.logs.since(std::mem::replace(&mut position, end)) {
                match &line.event {
                    Event::Step(step) if line.node == node && steps.insert(step.clone()) => {
                        new_step = Some(step.clone())
                    }
                    Event::Repaired(_) => has_ended |= line.node == node,
                    // An altered copy can be one that the node never reads again.
                    Event::Passed { is_complete: true, .. } if line.node == node && steps.is_empty() => {
                        has_ended |= started.elapsed() > Duration::from_secs(10);
                    }
                    _ => {}
                }
            }
            if let Some(step) = new_step {
                self.nodes.processes.kill(node)?;
                self.nodes.counts.push(format!("kills at repair step {step}"));
            }
            if has_ended {
                return self.nodes.delay_fsyncs(&[node], Duration::ZERO);
            }
            self.nodes.check()?;
            if started.elapsed() > RECOVERY_TIMEOUT {
                return Err(format!("no repair within {} s; kills at {steps:?}", RECOVERY_TIMEOUT.as_secs()));
            }
        }
    }
}

/// The most drastic thing that a node did about its damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// The node has noticed nothing, and its state is correct.
    Harmless,
    Local,
    FromPeer,
    Rejoined,
}

impl Outcome {
    const ALL: [Self; 4] = [Self::Harmless, Self::Local, Self::FromPeer, Self::Rejoined];

    /// According to the node's log from `position` on.
    fn of(cluster: &Cluster, node: Id, position: usize) -> Self {
        let lines = cluster.nodes.logs.since(position).iter().filter(|line| line.node == node);
        let outcomes = lines.map(|line| match &line.event {
            Event::Repaired(method) if method == "rejoin" => Self::Rejoined,
            Event::Repaired(method) if method == "snapshot" => Self::FromPeer,
            Event::Repaired(_) | Event::Damage => Self::Local,
            _ => Self::Harmless,
        });
        outcomes.max().unwrap_or(Self::Harmless)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Harmless => "harmless",
            Self::Local => "cured locally",
            Self::FromPeer => "cured from a peer",
            Self::Rejoined => "cured by a rejoin",
        }
    }
}

fn cannot_damage(error: io::Error) -> String {
    format!("the files of a node cannot be read or changed: {error}")
}
