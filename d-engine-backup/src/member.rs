//! The backup task of every member: records when entries were committed, holds the log until it is uploaded, and reports the lag.
//!
//! The leaders of one cluster need no fencing. Only committed entries are uploaded, so a deposed leader can only add copies of what its
//! successor uploads.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use d_engine::cluster::BackupReport;
use d_engine::{ClientError, Committed, Node};
use tokio::time::{Instant, sleep};

use crate::bucket::Bucket;
use crate::chain::Chain;
use crate::clock::{Clock, Now};
use crate::log_object::Mark;
use crate::marks::Marks;
use crate::name::{Kind, Object};
use crate::record::{Record, Writer};
use crate::time::to_ms;
use crate::{Backup, BackupError, BackupOptions};

/// The time between two marks, which is the usual precision of a restore to a point in time.
pub(crate) const TICK: Duration = Duration::from_millis(100);
/// Followers check the store, and failed bases are retried, after this many upload intervals.
pub(crate) const SLOW: u32 = 12;
pub(crate) const CONFIRM_WITHIN: Duration = Duration::from_secs(10);
const CONFIRM_INTERVAL: Duration = Duration::from_millis(300);
const LEADERS_MAX: usize = 1000;
const LOG_AGAIN: Duration = Duration::from_secs(60);

impl Backup {
    /// Backs up the node's cluster until the node shuts down or fails. Call this on every member.
    ///
    /// The leader uploads. The other members keep the entries that have not been uploaded, so that they can take over without a gap.
    /// Errors from the store do not end this call: they are logged, appear in the node's report, and the upload is retried. Keep polling
    /// the future during [`Node::shutdown`], which waits a few seconds for the upload of the last writes.
    ///
    /// # Errors
    /// Returns [`BackupError::Node`] if the node has already stopped.
    ///
    /// # Cancel safety
    /// Dropping the future stops the backup on this member. It never leaves a partial object.
    pub async fn run(&self, node: &Node) -> Result<(), BackupError> {
        let mut shutdown = node.delay_shutdown();
        let hold = node.committed(0)?;
        hold.set_max_held_bytes(self.options.backlog_bytes);
        // This stream holds and yields nothing, and so only reports that the node has stopped.
        let mut end = node.committed(0)?;
        end.release(u64::MAX - 1);
        let (state, base_upload) = Default::default();
        let mut member =
            Member { bucket: &self.bucket.for_node(), options: &self.options, node, hold, state, base_upload };
        tokio::select! {
            ended = end.next(1) => return Ok(ended.map(drop)?),
            _ = shutdown.changed() => {}
            never = member.keep_time() => match never {},
            never = member.confirm_time() => match never {},
            never = member.follow() => match never {},
            never = member.lead() => match never {},
        }
        let was_following = *shutdown.borrow() == Some(true);
        if !was_following {
            member.upload_last_writes().await;
        }
        drop(shutdown);
        // The hold lasts as long as the node can purge.
        Ok(end.next(1).await.map(drop)?)
    }
}

pub(crate) struct Member<'a> {
    pub(crate) bucket: &'a Bucket,
    pub(crate) options: &'a BackupOptions,
    pub(crate) node: &'a Node,
    pub(crate) hold: Committed,
    /// Locked while a base is being uploaded.
    pub(crate) base_upload: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    /// The last entry that is known to be stored.
    pub(crate) stored: Option<u64>,
    /// Whether this node is uploading the log after `stored`. Clearing it makes the uploader start again.
    pub(crate) is_uploading: bool,
    /// Counts the starts of the uploader.
    pub(crate) round: u64,
    /// The last round in which an audit found the newest point restorable.
    pub(crate) audited_round: u64,
    /// The objects that this process has uploaded or read intact, as they were then.
    pub(crate) intact: HashSet<Object>,
    pub(crate) damaged: HashSet<Object>,
    /// The stored size of all log objects that this process has uploaded.
    pub(crate) uploaded_bytes: u64,

    /// By index and time: when this process first saw each base, and its age then.
    pub(crate) bases: BTreeMap<(u64, u64), (Instant, Duration)>,
    /// The bases that no consistency check could confirm, by index and time.
    pub(crate) unchecked_bases: BTreeSet<(u64, u64)>,
    /// Whether the newest base is lost or damaged.
    pub(crate) needs_base: bool,
    pub(crate) base_requests: Vec<Record>,
    /// The earliest time for another snapshot.
    pub(crate) next_snapshot: Option<Instant>,

    /// The record with which this process last became the writer.
    pub(crate) own_record: Option<Record>,
    /// When the records last showed no other writer.
    pub(crate) polled: Option<Instant>,
    /// A previous writer that did not respond when it was asked.
    pub(crate) silent_writer: Option<Writer>,
    /// The terms that this process has seen, each with its leader.
    pub(crate) leaders: BTreeSet<(u64, u64)>,

    uploaded_at_ms: Option<u64>,
    clock: Clock,
    marks: Marks,
    /// The last error of each job, and when one was last logged.
    errors: BTreeMap<Job, (BackupError, Instant)>,
}

impl State {
    pub(crate) fn is_audited(&self) -> bool {
        self.is_uploading && self.audited_round == self.round
    }

    /// Leaves out the objects that are known to be damaged.
    pub(crate) fn usable(&self, chain: &Chain) -> Chain {
        chain.without(&self.damaged)
    }

    /// Notes an upload, which may have replaced a damaged object.
    pub(crate) fn note_upload(&mut self, object: Object) {
        self.damaged.retain(|damaged| damaged.path() != object.path());
        self.intact.insert(object);
    }
}

/// Work that can fail independently, in order of importance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Job {
    Log,
    Records,
    Audit,
    Base,
    Rivals,
    Retention,
}

impl Member<'_> {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn now(&self) -> Now {
        self.state().clock.now()
    }

    async fn keep_time(&self) -> Infallible {
        loop {
            self.mark();
            self.report();
            sleep(TICK).await;
        }
    }

    /// Gives the marks their lower bounds. A node that restarts or is cut off applies entries long after their commit, so only a
    /// linearizable read proves that an entry has not been committed yet.
    async fn confirm_time(&self) -> Infallible {
        loop {
            let asked = self.now().earliest_ms;
            if self.node.wait_ready(CONFIRM_WITHIN).await.is_ok() {
                self.mark();
                self.state().marks.after_ms = asked;
            }
            sleep(CONFIRM_INTERVAL).await;
        }
    }

    /// Notes the applied index and the leader.
    pub(crate) fn mark(&self) {
        let (status, now) = (self.node.status(), self.now());
        let mut state = self.state();
        state.marks.push(status.applied, now.latest_ms);
        state.leaders.extend(status.leader.map(|leader| (status.term, leader)));
        if state.leaders.len() > LEADERS_MAX {
            state.leaders.pop_first();
        }
    }

    /// Returns the marks for the entries `first..=last`, which have been applied. The last mark is for `last`.
    pub(crate) fn marks(&self, first: u64, last: u64) -> Vec<Mark> {
        let (now, mut state) = (self.now(), self.state());
        state.marks.push(last, now.latest_ms);
        state.marks.of(first, last)
    }

    fn report(&self) {
        let (mut report, is_leader) = (BackupReport::default(), self.node.is_leader());
        let state = self.state();
        report.url = self.bucket.url().to_owned();
        report.index = state.stored.unwrap_or(0);
        report.uploaded_at_ms = state.uploaded_at_ms;
        // Until the audit, the backup is not up to date, but its lag does not grow either.
        let lag = state.marks.lag().or((is_leader && !state.is_audited()).then_some(Duration::ZERO));
        report.pending_since_ms = lag.map(|lag| to_ms(SystemTime::now() - lag));
        report.error = self.bucket.hang().or_else(|| state.errors.values().next().map(|(error, _)| error.to_string()));
        report.needs_operator = state.errors.get(&Job::Log).is_some_and(|(error, _)| error.needs_operator());
        let newest_base = state.bases.keys().next_back().filter(|_| is_leader);
        report.unchecked_base =
            newest_base.filter(|base| state.unchecked_bases.contains(base)).map(|(index, _)| *index);
        drop(state);
        self.node.report_backup(report);
    }

    /// Notes that everything up to `index` has been stored since `time_ms`.
    pub(crate) fn note_stored(&self, index: u64, time_ms: Option<u64>) {
        // The entry at `index` stays, so that a new leader can compare it with the stored one.
        self.hold.release(index.saturating_sub(1));
        let mut state = self.state();
        if state.stored.replace(index) != Some(index) {
            state.uploaded_at_ms = time_ms;
        }
        state.marks.set_uploaded(index);
    }

    /// Makes the uploader find the end of the backup again.
    pub(crate) fn start_again(&self, why: impl std::fmt::Display) {
        if std::mem::take(&mut self.state().is_uploading) {
            tracing::warn!(node = self.node.id(), "uploading what {} lacks: {why}", self.bucket.url());
        }
    }

    /// Notes and logs the outcome of an attempt.
    pub(crate) fn note(&self, job: Job, outcome: Result<(), BackupError>) {
        let (node, errors) = (self.node.id(), &mut self.state().errors);
        match (outcome, errors.remove(&job)) {
            (Ok(()), Some(_)) if errors.is_empty() => tracing::info!(node, "the backup works again"),
            (Ok(()) | Err(BackupError::Node(ClientError::ShuttingDown)), _) => {}
            (Err(error), Some((_, logged))) if logged.elapsed() < LOG_AGAIN => {
                errors.insert(job, (error, logged));
            }
            (Err(error), _) => {
                match job {
                    Job::Rivals => tracing::warn!(node, "{error}"),
                    Job::Log if error.needs_operator() => tracing::error!(node, "the backup has stopped: {error}"),
                    _ => tracing::error!(node, "the backup failed and will be retried: {error}"),
                }
                errors.insert(job, (error, Instant::now()));
            }
        }
    }

    /// Drops what applies only to a leader.
    pub(crate) fn step_down(&self) {
        let mut state = self.state();
        state.is_uploading = false;
        state.errors.retain(|job, _| *job == Job::Log);
    }

    /// Lists the bases, and the log from the newest usable base on, or from entry `known` if that is later.
    pub(crate) async fn survey(&self, cluster: u128, known: u64) -> Result<Chain, BackupError> {
        let bases = Chain::new(self.bucket.list(Kind::Base, cluster, 0).await?);
        self.note_bases(&bases);
        let base = self.state().usable(&bases).bases.pop();
        match base {
            None => self.check_alone(cluster).await?,
            Some(base) if self.state().intact.contains(&base) => {}
            // The audit replaces a damaged base.
            Some(base) => self
                .bucket
                .check_key(&base)
                .await
                .or_else(|error| if error.is_damage() { Ok(()) } else { Err(error) })?,
        }
        let logs = self.bucket.list(Kind::Log, cluster, base.map_or(0, |base| base.last).max(known)).await?;
        Ok(Chain::new([bases.bases, logs].concat()))
    }

    /// Fails if the location holds a cluster with another id.
    pub(crate) async fn check_alone(&self, cluster: u128) -> Result<(), BackupError> {
        match self.bucket.clusters(Some(cluster)).await?.pop() {
            Some(found) => Err(BackupError::OtherCluster { url: self.bucket.url().to_owned(), found }),
            None => Ok(()),
        }
    }
}
