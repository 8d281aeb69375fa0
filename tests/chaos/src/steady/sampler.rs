//! Measures the backlogs of a running cluster from outside: through its API, its files and its network.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_net::{NodeReport, Range};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::backlogs::{Backlog, Sample, Samples};
use super::load::{FIRST_KEYS, Load, TTL, sent_at};
use crate::faults::Cluster;
use crate::network::{Id, Traffic};

const INTERVAL: Duration = Duration::from_millis(500);
/// A follower that lags more than this takes snapshots only between long replays, so its log follows its lag, which is judged instead.
const CURRENT_LAG_MAX: Duration = Duration::from_secs(3);
/// The oldest key counts as ageing once the last result of a read is older than this, so that failed or hanging reads cannot hide it.
const RESULT_AGE_MAX: Duration = Duration::from_secs(3);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Sampler<'a> {
    load: &'a Load,
    /// The address and the data directory of each node.
    nodes: BTreeMap<Id, (String, PathBuf)>,
    traffic: Traffic,
    started: Instant,
    /// The results of linearizable reads, which wait for the writes and so have a loop of their own.
    overdue: Cell<Duration>,
    overdue_read_at: Cell<Instant>,
    first_revision: Cell<u64>,
    /// Revisions that the store has reached, each with the time by which it had.
    revisions: RefCell<Vec<(u64, Instant)>>,
    samples: RefCell<Samples>,
}

impl<'a> Sampler<'a> {
    pub(super) fn new(cluster: &Cluster, load: &'a Load) -> Self {
        let place = |id| (id, (cluster.nodes.address(id).to_owned(), cluster.nodes.processes.data(id)));
        Self {
            load,
            nodes: cluster.nodes.ids().into_iter().map(place).collect(),
            traffic: cluster.network.traffic(),
            started: Instant::now(),
            overdue: Cell::default(),
            overdue_read_at: Cell::new(Instant::now()),
            first_revision: Cell::default(),
            revisions: RefCell::default(),
            samples: RefCell::default(),
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn into_samples(self) -> Samples {
        self.samples.into_inner()
    }

    /// Runs until it is dropped.
    pub(super) async fn run(&self) {
        let sample = async {
            loop {
                self.sample().await;
                sleep(INTERVAL).await;
            }
        };
        tokio::join!(sample, self.read_state());
    }

    async fn read_state(&self) {
        let mut oldest = Bytes::from(FIRST_KEYS);
        let end = FIRST_KEYS.replace("0/", "1/");
        loop {
            // Starting at the last result spares the store a scan of all the keys that it has deleted.
            let range = Range::between(oldest.clone(), end.clone()).limit(1);
            let asked = self.load.started.elapsed();
            let (page, history) = tokio::join!(self.load.client.range(range), self.load.client.history());
            if let Ok(page) = page {
                let record = page.records.into_iter().next();
                let due = record.as_ref().map_or(asked, |record| sent_at(&record.value) + TTL);
                self.overdue.set(asked.saturating_sub(due));
                self.overdue_read_at.set(Instant::now());
                oldest = record.map_or(oldest, |record| record.key);
            }
            if let Ok(history) = history {
                self.first_revision.set(history.first_revision.unwrap_or(0));
                self.revisions.borrow_mut().push((history.revision, Instant::now()));
            }
            sleep(INTERVAL).await;
        }
    }

    async fn sample(&self) {
        let ask = async |(address, _): &(String, PathBuf)| {
            timeout(REPORT_TIMEOUT, self.load.client.report_of(address)).await.ok()?.ok()
        };
        let reports: Vec<NodeReport> = join_all(self.nodes.values().map(ask)).await.into_iter().flatten().collect();
        let Some(leader) = reports.iter().filter(|it| it.status.is_leader()).max_by_key(|it| it.status.term) else {
            return;
        };
        let load = self.load;
        let lock_late = load.lock_late.take().max(load.lock_due.get().map_or(Duration::ZERO, |due| due.elapsed()));
        let mut sample = Sample {
            at: self.elapsed(),
            commit: leader.status.commit,
            ttl_keys: load.ttl_keys.get(),
            lock_late_ms: lock_late.as_millis() as u64,
            released_locks: load.released_locks.get(),
            deletions: load.deletions.get(),
            compacted_watches: load.compacted_watches.get(),
            received: self.nodes.keys().map(|id| (*id, self.traffic.received_by(*id))).collect(),
            backlogs: BTreeMap::new(),
        };
        let unobserved = self.overdue_read_at.get().elapsed().saturating_sub(RESULT_AGE_MAX);
        let mut samples = self.samples.borrow_mut();
        for (backlog, age) in [
            (Backlog::OverdueKeys, self.overdue.get() + unobserved),
            (Backlog::History, self.history_age()),
            (Backlog::Watch, load.started.elapsed().saturating_sub(load.watched.get())),
        ] {
            sample.note(backlog, age.as_millis() as u64);
        }
        if let Some(backup) = &leader.backup {
            sample.note(Backlog::Backup, backup.lag_ms);
        }
        for report in &reports {
            let (_, data) = &self.nodes[&report.status.node];
            let [log, snapshots, store] = ["log", "snapshots", "kv"].map(|name| usage(&data.join(name)));
            let lag = samples.committed_at(report.status.applied + 1).map_or(Duration::ZERO, |at| sample.at - at);
            sample.note(Backlog::Unapplied, lag.as_millis() as u64);
            sample.note(Backlog::Snapshots, snapshots.bytes >> 10);
            sample.note(Backlog::Data, report.quota.map_or(store.bytes, |in_memory| in_memory.data_bytes) >> 10);
            if report.status.is_leader() || lag <= CURRENT_LAG_MAX {
                sample.note(Backlog::Log, log.bytes >> 10);
                sample.note(Backlog::Files, usage(data).files);
            }
        }
        samples.push(sample);
    }

    /// The age of the oldest revision that can be read.
    fn history_age(&self) -> Duration {
        let revisions = self.revisions.borrow();
        let first = revisions.iter().find(|(revision, _)| *revision >= self.first_revision.get());
        first.map_or(Duration::ZERO, |(_, at)| at.elapsed())
    }
}

#[derive(Default)]
struct Usage {
    files: u64,
    bytes: u64,
}

/// Skips the files that the node deletes meanwhile.
fn usage(directory: &Path) -> Usage {
    let mut total = Usage::default();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        let Usage { files, bytes } =
            if metadata.is_dir() { usage(&entry.path()) } else { Usage { files: 1, bytes: metadata.blocks() * 512 } };
        total.files += files;
        total.bytes += bytes;
    }
    total
}
