//! The workload on the etcd API: the calls of a Kubernetes API server.
//!
//! Writers, listers, watchers and a compactor record what they see during a round; `check` compares it all afterwards. Every write
//! changes one key below [`ALL`], so every revision has exactly one event.

mod check;
mod clients;
mod cursor;
mod observed;
mod round;
mod watcher;

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::WATCH_TIMEOUT;
use crate::faults::{Cluster, RECOVERY_TIMEOUT};
use crate::report::Report;
use crate::workload::Workload;
use check::Checker;
use round::Round;

const ALL: &str = "/registry/";
/// Keys that change all the time.
const BUSY: &str = "/registry/pods/";
/// Keys that change seldom, so that their watches advance by progress notifications.
const QUIET: &str = "/registry/nodes/";
/// Keys in a page of a list.
const PAGE_LEN: usize = 50;

const WRITERS: usize = 16;
/// For each lister, its prefix and its longest pause between pages. Compactions overtake the last one.
const LISTERS: [(&str, Duration); 3] =
    [(ALL, Duration::from_millis(20)), (BUSY, Duration::from_millis(20)), (BUSY, Duration::from_secs(1))];
/// For each watcher, its longest pause before it resumes on the next node. Compactions overtake the last one.
const WATCHERS: [Duration; 3] = [Duration::from_millis(50), Duration::from_millis(500), Duration::from_secs(5)];

pub(crate) struct ApiServer {
    addresses: Vec<String>,
    round: Arc<Round>,
    checker: Checker,
    clients: JoinSet<()>,
    watchers: JoinSet<()>,
}

impl ApiServer {
    /// `addresses` are those of the etcd API of a cluster that has never had a key.
    pub(crate) fn new(addresses: Vec<String>) -> Result<Self, String> {
        let checker = Checker::new();
        let round = Round::new(&addresses, checker.revision())?;
        Ok(Self { addresses, round, checker, clients: JoinSet::new(), watchers: JoinSet::new() })
    }

    /// Lists all keys, and waits until every watch has reached the revision of that list, which it returns.
    async fn finish(&mut self) -> Result<i64, String> {
        let listed = timeout(RECOVERY_TIMEOUT, clients::list(&self.round, ALL, Duration::ZERO)).await;
        let end = listed.ok().flatten().ok_or("the last list of the round was not finished")?;
        self.round.end.store(end, Ordering::SeqCst);
        let late = |_| format!("a watch did not reach revision {end} within {} s", WATCH_TIMEOUT.as_secs());
        timeout(WATCH_TIMEOUT, join(&mut self.watchers)).await.map_err(late)??;
        Ok(end)
    }
}

impl Workload for ApiServer {
    fn start(&mut self) -> Result<(), String> {
        let round = || Arc::clone(&self.round);
        // Each stays with its node. Writers that chose one for each call would soon all wait for the node that has the fault.
        for node in self.round.channels.iter().cycle().take(WRITERS) {
            self.clients.spawn(clients::keep_writing(round(), node.clone()));
        }
        for (prefix, pause_max) in LISTERS {
            self.clients.spawn(clients::keep_listing(round(), prefix, pause_max));
        }
        self.clients.spawn(clients::keep_compacting(round()));
        for pause_max in WATCHERS {
            self.watchers.spawn(watcher::watch(round(), self.checker.revision(), pause_max));
        }
        Ok(())
    }

    fn operations(&self) -> usize {
        self.round.observed().writes.len()
    }

    async fn stop(&mut self) -> Result<(), String> {
        self.round.stop();
        join(&mut self.clients).await
    }

    async fn check(&mut self, _: &Cluster, directory: &Path, report: &mut Report) -> Result<(), String> {
        let end = self.finish().await;
        let mut observed = std::mem::take(&mut *self.round.observed());
        observed.count_in(report);
        report.violations.append(&mut observed.violations);
        let findings = end.map(|end| self.checker.check(&observed, end));
        report.is_history_wrong |= findings.as_ref().is_ok_and(|findings| !findings.is_empty());
        report.violations.extend(findings.unwrap_or_else(|why| vec![why]));
        report.keys = self.checker.key_count() as u64;
        if !report.violations.is_empty() {
            let _ = fs::write(directory.join("history.txt"), observed.lines());
        }
        self.round = Round::new(&self.addresses, self.checker.revision())?;
        Ok(())
    }
}

async fn join(tasks: &mut JoinSet<()>) -> Result<(), String> {
    while let Some(ended) = tasks.join_next().await {
        ended.map_err(|error| format!("a client ended: {error}"))?;
    }
    Ok(())
}
