//! The workload on the native API: linearizable operations, watches and, with access control, forbidden calls, leases and
//! token rotation.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use d_engine_test_suite::history::{self, Change, Operation};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::WATCH_TIMEOUT;
use crate::backup::{self, Backup};
use crate::faults::Cluster;
use crate::forbidden::ForbiddenCalls;
use crate::load::{self, History};
use crate::report::Report;
use crate::rotation::Rotations;
use crate::security::{Caller, turn_access_on};
use crate::watching::{self, WatchLog};
use crate::workload::Workload;

/// Steps that the search for a linearization of one key may take.
const SEARCH_STEPS_MAX: u64 = 5_000_000;
const WATCHES: usize = 2;

pub(crate) struct Native {
    addresses: Vec<String>,
    pub(crate) caller: Caller,
    history: Arc<History>,
    clients: JoinSet<()>,
    watches: Vec<Arc<WatchLog>>,
    _watchers: JoinSet<()>,
    forbidden: Option<ForbiddenCalls>,
    rotations: Option<Rotations>,
    pub(crate) backup: Option<Backup>,
    /// How long each client waits between two operations.
    pub(crate) pause: Duration,
}

impl Native {
    /// Starts the watches, which last for all rounds.
    pub(crate) fn new(cluster: &Cluster, caller: Caller) -> Result<Self, String> {
        let addresses = cluster.nodes.addresses();
        let watches: Vec<Arc<WatchLog>> = (0..WATCHES).map(|_| Arc::default()).collect();
        let mut watchers = JoinSet::new();
        for log in &watches {
            let client = caller.client_without_session(&addresses, Duration::from_secs(2))?;
            watchers.spawn(watching::watch(client, Arc::clone(log)));
        }
        let (history, clients) = (History::new(), JoinSet::new());
        Ok(Self {
            addresses,
            caller,
            history,
            clients,
            watches,
            _watchers: watchers,
            forbidden: None,
            rotations: None,
            backup: None,
            pause: Duration::ZERO,
        })
    }

    /// Turns access control on. Clients and watches are those of a user with rights on their prefix only.
    pub(crate) async fn with_access_control(cluster: &mut Cluster, anonymous: &Caller) -> Result<Self, String> {
        let user = anonymous.with_token(turn_access_on(&mut cluster.client).await?);
        let forbidden = Some(ForbiddenCalls::start(cluster, anonymous, &user).await?);
        let rotations = Some(Rotations::new(cluster.client.clone(), anonymous.clone(), cluster.nodes.addresses()));
        Ok(Self { forbidden, rotations, ..Self::new(cluster, user)? })
    }
}

impl Workload for Native {
    fn start(&mut self) -> Result<(), String> {
        self.clients = load::start(&self.history, &self.addresses, &self.caller, self.pause)?;
        self.rotations.iter_mut().for_each(Rotations::start);
        Ok(())
    }

    fn operations(&self) -> usize {
        self.history.count()
    }

    async fn stop(&mut self) -> Result<(), String> {
        self.history.stop(true);
        while let Some(ended) = self.clients.join_next().await {
            ended.map_err(|error| format!("a client ended: {error}"))?;
        }
        self.history.stop(false);
        if let Some(rotations) = &mut self.rotations {
            rotations.stop().await;
        }
        Ok(())
    }

    async fn check(&mut self, cluster: &Cluster, directory: &Path, report: &mut Report) -> Result<(), String> {
        // First, because a forbidden write also shows as a revision that the watches skip.
        if let Some(forbidden) = &mut self.forbidden {
            forbidden.check(&cluster.client, report).await?;
        }
        if let Some(rotations) = &mut self.rotations {
            rotations.check(report).await?;
        }
        let read = load::read_all(&cluster.client, &self.history, self.history.keys()).await;
        read.map_err(|error| format!("the final reads: {error}"))?;
        let revision = cluster.client.get("settled").await.map_err(|error| error.to_string())?.revision;
        let has_other_keys =
            self.rotations.is_some() || cluster.availability.is_some() || cluster.nodes.logs.excused_through > 0;
        let (operations, changes) =
            check(&self.history, &self.watches, has_other_keys, revision, directory, report).await;
        match &mut self.backup {
            Some(backup) if report.violations.is_empty() => backup.check_round(&operations, &changes, report).await,
            _ => Ok(()),
        }
    }

    /// Destroys all nodes under load, if there is a backup.
    async fn finish(&mut self, cluster: &mut Cluster, report: &mut Report) -> Result<(), String> {
        let Some(backup) = self.backup.take() else { return Ok(()) };
        self.start()?;
        sleep(backup::INTERVAL.mul_f64(3.0 + fastrand::f64())).await;
        let destroyed = self.history.now();
        cluster.kill_all()?;
        cluster.nodes.ids().into_iter().try_for_each(|id| cluster.nodes.processes.wipe(id))?;
        self.stop().await?;
        let (operations, violations) = self.history.take();
        report.violations.extend(violations);
        backup.check_loss(operations, destroyed, report).await
    }
}

/// Checks the answers and the watch events of this round, whose keys no other round uses, and returns them.
async fn check(
    history: &Arc<History>,
    watches: &[Arc<WatchLog>],
    has_other_keys: bool,
    revision: u64,
    directory: &Path,
    report: &mut Report,
) -> (Vec<Operation>, Vec<Change>) {
    let (operations, mut violations) = history.take();
    let mut changes = BTreeSet::new();
    for log in watches {
        let started = Instant::now();
        while log.revision.load(Ordering::Acquire) < revision && started.elapsed() < WATCH_TIMEOUT {
            sleep(Duration::from_millis(20)).await;
        }
        let (events, wrong) = log.take();
        let until = log.revision.load(Ordering::Acquire);
        if until < revision {
            violations
                .push(format!("a watch reached revision {until} of {revision} within {} s", WATCH_TIMEOUT.as_secs()));
        }
        report.events += events.len() as u64;
        violations.extend(wrong);
        changes.extend(events);
    }
    // The watches also deliver leased and altered keys and those of the probes, which are not part of the history.
    changes.retain(|change| !has_other_keys || change.key != history::Key::MAX);
    report.compacted = watches.iter().map(|log| log.compacted.load(Ordering::Relaxed)).sum();
    report.unknown = history.unknown.load(Ordering::Relaxed);
    report.refused = history.refused.load(Ordering::Relaxed);
    let changes: Vec<Change> = changes.into_iter().collect();
    let findings = history::judge(&operations, &changes, SEARCH_STEPS_MAX);
    report.is_history_wrong |= !findings.is_empty();
    violations.extend(findings);
    report.operations += operations.len() as u64;
    report.keys += history::keys(&operations).len() as u64;
    if !violations.is_empty() {
        let lines: String = operations.iter().map(|operation| format!("{operation:?}\n")).collect();
        let _ = fs::write(directory.join("history.txt"), lines);
    }
    report.violations.extend(violations);
    (operations, changes)
}
