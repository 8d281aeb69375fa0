//! What every member does: note when entries were applied, hold the log that has not been uploaded, and report the lag.
//!
//! No fencing is needed. Only committed entries are uploaded, so a deposed leader can only add copies of what its successor uploads.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use d_engine::cluster::BackupReport;
use d_engine::{Committed, Node};
use tokio::time::{Instant, sleep};

use crate::bucket::Bucket;
use crate::chain::Chain;
use crate::log_object::Mark;
use crate::name::Kind;
use crate::time::now_ms;
use crate::{Backup, BackupError, BackupOptions};

/// The time between two marks, which is the precision of a restore to a point in time.
pub(crate) const TICK: Duration = Duration::from_millis(100);
/// During a long outage, every second mark is dropped when there are this many.
const MARKS_MAX: usize = 100_000;
/// Followers check the store, and failed bases are retried, after this many upload intervals.
pub(crate) const SLOW: u32 = 12;
const LOG_AGAIN: Duration = Duration::from_secs(60);

impl Backup {
    /// Backs up the node's cluster until the node shuts down or fails. Call this on every member.
    ///
    /// The leader uploads. The other members keep the entries that have not been uploaded, so that they can take over without a gap.
    /// Errors from the store do not end this call: they are logged, appear in the node's report, and the upload is retried.
    ///
    /// # Errors
    /// Returns [`BackupError::Node`] if the node has already stopped.
    ///
    /// # Cancel safety
    /// Dropping the future stops the backup on this member. It never leaves a partial object.
    pub async fn run(&self, node: &Node) -> Result<(), BackupError> {
        let hold = node.committed(0)?;
        hold.set_max_held_bytes(self.options.backlog_bytes);
        // This stream holds and yields nothing, and so only reports that the node has stopped.
        let mut end = node.committed(0)?;
        end.release(u64::MAX - 1);
        let member = Member { bucket: &self.bucket, options: &self.options, node, hold, state: Mutex::default() };
        tokio::select! {
            ended = end.next(1) => Ok(ended.map(drop)?),
            never = member.keep_time() => match never {},
            never = member.follow() => match never {},
            never = member.lead() => match never {},
        }
    }
}

pub(crate) struct Member<'a> {
    pub(crate) bucket: &'a Bucket,
    pub(crate) options: &'a BackupOptions,
    pub(crate) node: &'a Node,
    hold: Committed,
    state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    /// The last entry that is known to be restorable.
    pub(crate) stored: Option<u64>,
    /// Whether this node is uploading the log after `stored`. Clearing it makes the uploader start again.
    pub(crate) is_uploading: bool,
    /// The stored size of all log objects that this process has uploaded.
    pub(crate) uploaded_bytes: u64,
    /// The earliest time for another snapshot.
    pub(crate) next_snapshot: Option<Instant>,
    uploaded_at_ms: Option<u64>,
    /// For the entries after `stored`.
    marks: VecDeque<Mark>,
    /// By [`Job`]: the last error, and when one was last logged.
    errors: [Option<(String, Instant)>; 3],
}

/// Work that can fail independently, in order of importance.
#[derive(Clone, Copy)]
pub(crate) enum Job {
    Log,
    Base,
    Retention,
}

impl Member<'_> {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn keep_time(&self) -> Infallible {
        loop {
            self.mark();
            self.report();
            sleep(TICK).await;
        }
    }

    fn mark(&self) {
        let index = self.node.status().applied;
        let mut state = self.state();
        if index > state.marks.back().map(|mark| mark.index).or(state.stored).unwrap_or(0) {
            if state.marks.len() >= MARKS_MAX {
                state.marks = state.marks.iter().copied().step_by(2).collect();
            }
            state.marks.push_back(Mark { time_ms: now_ms(), index });
        }
    }

    /// Returns the marks for the entries `first..=last`, which have been applied. The last mark is for `last`.
    pub(crate) fn marks(&self, first: u64, last: u64) -> Vec<Mark> {
        let state = self.state();
        let mut marks: Vec<Mark> =
            state.marks.iter().filter(|mark| (first..last).contains(&mark.index)).copied().collect();
        let time_ms = state.marks.iter().find(|mark| mark.index >= last).map_or_else(now_ms, |mark| mark.time_ms);
        marks.push(Mark { time_ms, index: last });
        marks
    }

    fn report(&self) {
        let mut report = BackupReport::default();
        let state = self.state();
        report.url = self.bucket.url().to_owned();
        report.index = state.stored.unwrap_or(0);
        report.uploaded_at_ms = state.uploaded_at_ms;
        report.pending_since_ms = state.marks.front().map(|mark| mark.time_ms);
        report.error = state.errors.iter().flatten().next().map(|(error, _)| error.clone());
        drop(state);
        self.node.report_backup(report);
    }

    /// Notes that everything up to `index` has been restorable since `time_ms`.
    pub(crate) fn note_stored(&self, index: u64, time_ms: Option<u64>) {
        // The entry at `index` stays, so that a new leader can compare it with the stored one.
        self.hold.release(index.saturating_sub(1));
        let mut state = self.state();
        state.stored = Some(index);
        state.uploaded_at_ms = state.uploaded_at_ms.max(time_ms);
        state.marks.retain(|mark| mark.index > index);
    }

    /// Notes and logs the outcome of an attempt.
    pub(crate) fn note(&self, job: Job, outcome: Result<(), BackupError>) {
        let (node, mut state) = (self.node.id(), self.state());
        let slot = &mut state.errors[job as usize];
        match (outcome, slot.take()) {
            (Ok(()), None) => {}
            (Ok(()), Some(_)) => tracing::info!(node, "the backup works again"),
            (Err(error), Some((_, logged))) if logged.elapsed() < LOG_AGAIN => {
                *slot = Some((error.to_string(), logged))
            }
            (Err(error), _) => {
                tracing::error!(node, "the backup failed and will be retried: {error}");
                *slot = Some((error.to_string(), Instant::now()));
            }
        }
    }

    /// Finds out how far the leader has come, so that the log can be purged.
    async fn follow(&self) -> Infallible {
        loop {
            let cluster = self.node.status().cluster;
            if cluster == 0 || self.node.is_leader() {
                sleep(self.options.interval).await;
                continue;
            }
            let found = self.survey(cluster).await;
            let has_base = !matches!(found, Ok((_, None)));
            if !self.node.is_leader() {
                if let Ok((chain, Some(index))) = &found {
                    self.note_stored(*index, chain.bases.iter().chain(&chain.logs).map(|object| object.time_ms).max());
                }
                self.note(Job::Log, found.map(drop));
                self.note(Job::Base, Ok(()));
                self.note(Job::Retention, Ok(()));
            }
            sleep(self.options.interval.saturating_mul(if has_base { SLOW } else { 1 })).await;
        }
    }

    /// Lists the end of the backup. Also returns the last entry that can be restored, unless there is no base.
    pub(crate) async fn survey(&self, cluster: u128) -> Result<(Chain, Option<u64>), BackupError> {
        let known = self.state().stored.unwrap_or(0);
        let bases = self.bucket.list(Kind::Base, cluster, 0).await?;
        let Some(base) = bases.iter().max_by_key(|base| (base.last, base.time_ms)).copied() else {
            return match self.bucket.clusters().await?.into_iter().find(|found| *found != cluster) {
                Some(found) => Err(BackupError::OtherCluster { url: self.bucket.url().to_owned(), found }),
                None => Ok((Chain::new(Vec::new()), None)),
            };
        };
        match self.bucket.check_key(&base).await {
            // A damaged base is no reason to stop, because later ones will be intact.
            Err(error) if !error.is_damage() => return Err(error),
            _ => {}
        }
        let from = known.max(base.last);
        let chain = Chain::new([bases, self.bucket.list(Kind::Log, cluster, from).await?].concat());
        let end = chain.reach(from);
        Ok((chain, Some(end)))
    }
}
