//! `--corruptions`: random corruptions of one node, each in a new cluster. All must end with equal replicas and no operator.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Instant;

use fastrand::Rng;
use futures_util::{StreamExt as _, stream};

use super::files::{self, Role};
use super::small::Small;
use super::{Outcome, cannot_damage};
use crate::faults::{RECOVERY_TIMEOUT, STOP_TIMEOUT};
use crate::network::Id;
use crate::node_logs::Event;
use crate::report::Report;

pub(crate) struct Trials<'a> {
    pub(crate) program: &'a Path,
    /// The trials use these in turn; without any, they use the default.
    pub(crate) engines: &'a [String],
    pub(crate) directory: &'a Path,
}

/// The state of the node when its file changes.
#[derive(Debug, Clone, Copy)]
enum Moment {
    Running,
    Stopped,
    Killed,
}

impl Trials<'_> {
    /// Runs `count` trials with consecutive seeds, and keeps the directories of those that fail.
    pub(crate) async fn run(&self, count: u64, parallel: usize, report: &mut Report) {
        let seeds = (report.seed..).take(count as usize).zip(0..);
        let trials = seeds.map(|(seed, number)| async move {
            let (engine, mut story) = (self.engines.iter().cycle().nth(number), String::new());
            let ended = self.trial(seed, engine, &mut story).await;
            (seed, engine.map_or("file", String::as_str), story, ended)
        });
        let mut trials = stream::iter(trials).buffer_unordered(parallel);
        let mut outcomes: BTreeMap<String, [u64; 4]> = BTreeMap::new();
        while let Some((seed, engine, story, ended)) = trials.next().await {
            let trial = format!("--corruptions 1 --seed {seed} --engine {engine}: {story}");
            match ended {
                Ok((role, outcome)) => {
                    eprintln!("{trial}: {}", outcome.name());
                    outcomes.entry(format!("{engine}: {role}")).or_default()[outcome as usize] += 1;
                    report.count(&format!("damage {}", outcome.name()), 1);
                    report.rounds += 1;
                    let _ = fs::remove_dir_all(self.directory.join(seed.to_string()));
                }
                Err(why) => {
                    eprintln!("{trial}: FAILED: {why}");
                    report.violations.push(format!("{trial}: {why}"));
                }
            }
            report.count_fault("corruption".to_owned(), true);
        }
        let named = |counts: [u64; 4]| Outcome::ALL.map(Outcome::name).into_iter().zip(counts).collect();
        report.outcomes = outcomes.into_iter().map(|(file, counts)| (file, named(counts))).collect();
    }

    /// Describes the corruption in `story`, also if the trial fails.
    async fn trial(&self, seed: u64, engine: Option<&String>, story: &mut String) -> Result<(Role, Outcome), String> {
        let mut rng = Rng::with_seed(seed);
        let mut small = Small::start(self.program, engine, &self.directory.join(seed.to_string())).await?;
        let node = rng.u64(1..=3);
        small.write(rng.usize(1..40), &mut rng).await?;
        for _ in 0..rng.u8(..3) {
            small.cluster.until_caught_up().await?;
            // Without a response, the node has a snapshot or not, and both are worth a trial.
            let _ = small.cluster.client.make_snapshot_of(small.cluster.nodes.address(node)).await;
            small.write(rng.usize(1..40), &mut rng).await?;
        }
        let cluster = &mut small.cluster;
        cluster.until_caught_up().await?;
        let position = cluster.nodes.check_logs()?;
        (cluster.nodes.logs.damaged, cluster.nodes.logs.excused_through) = ([node].into(), u64::MAX);
        let before = cluster.client.status_of(cluster.nodes.address(node)).await.map_err(|error| error.to_string())?;
        let committed = before.commit.min(before.persisted);

        let moment = [Moment::Running, Moment::Stopped, Moment::Killed][rng.usize(..3)];
        match moment {
            // Its files must not come and go meanwhile.
            Moment::Running => cluster.nodes.processes.pause(node, true)?,
            Moment::Stopped => cluster.nodes.processes.stop(node, STOP_TIMEOUT).await?,
            Moment::Killed => cluster.nodes.processes.kill(node)?,
        }
        let corruption = files::corrupt(&cluster.nodes.processes.data(node), None, &mut rng).map_err(cannot_damage)?;
        let corruption = corruption.ok_or("the node has no files")?;
        *story = format!("{} on node {node} ({moment:?})", corruption.text);
        if let Moment::Running = moment {
            cluster.nodes.processes.pause(node, false)?;
            cluster.until_healed(node).await?;
            // Some files are read only at a start.
            cluster.nodes.processes.kill(node)?;
        }
        start_alone(&mut small, node, before.incarnation, (before.term, committed)).await?;
        small.write(3, &mut rng).await?;
        small.cluster.until_healed(node).await?;

        small.cluster.compare_digests().await?;
        let started = Instant::now();
        while !small.has_everything(node).await? {
            small.cluster.keep_waiting(started, RECOVERY_TIMEOUT, "all records on the damaged node").await?;
        }
        small.cluster.nodes.check_logs()?;
        Ok((corruption.role, Outcome::of(&small.cluster, node, position)))
    }
}

/// Starts a node while the others are paused. If it is then ready to vote under its old incarnation, it must still have its term and the
/// committed entries that it has acknowledged.
async fn start_alone(small: &mut Small, node: Id, incarnation: u128, had: (u64, u64)) -> Result<(), String> {
    let cluster = &mut small.cluster;
    let others = [cluster.next(node), cluster.next(cluster.next(node))];
    others.iter().try_for_each(|other| cluster.nodes.processes.pause(*other, true))?;
    let (started, position) = (Instant::now(), cluster.nodes.read_logs());
    cluster.nodes.start(node, false, &cluster.network)?;
    loop {
        if let Ok(status) = cluster.client.status_of(cluster.nodes.address(node)).await {
            let has = (status.term, status.last);
            if status.incarnation == incarnation && status.failure.is_none() && (has.0 < had.0 || has.1 < had.1) {
                return Err(format!("it votes with the term and last index {has:?}, but has acknowledged {had:?}"));
            }
            break;
        }
        cluster.nodes.read_logs();
        if cluster.nodes.logs.since(position).iter().any(|line| line.node == node && line.event == Event::Refusal) {
            break;
        }
        cluster.keep_waiting(started, RECOVERY_TIMEOUT, "the start of the damaged node").await?;
    }
    small.has_everything(node).await?;
    others.iter().try_for_each(|other| small.cluster.nodes.processes.pause(*other, false))
}
