//! The backup task of every member: records when entries were applied, holds the log until it is uploaded, and reports the lag.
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
/// During a long outage, the marks are thinned when there are this many.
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
    marks: Marks,
    /// By [`Job`]: the last error, and when one was last logged.
    errors: [Option<(String, Instant)>; 3],
}

/// A bounded list of marks, oldest first, whose precision is the same for old and new ones.
#[derive(Default)]
struct Marks {
    list: VecDeque<Mark>,
    /// Unless this is 0, time is divided into periods of this length, and only the last mark of each is kept. The oldest mark also
    /// stays, because it gives the lag.
    spacing_ms: u64,
}

impl Marks {
    fn push(&mut self, mark: Mark) {
        self.append(mark);
        while self.list.len() >= MARKS_MAX {
            self.spacing_ms = self.spacing_ms.max(TICK.as_millis() as u64).saturating_mul(2);
            std::mem::take(&mut self.list).into_iter().for_each(|mark| self.append(mark));
        }
    }

    fn append(&mut self, mark: Mark) {
        let spacing = self.spacing_ms;
        let is_replaced = |last: &Mark| spacing > 0 && last.time_ms / spacing == mark.time_ms / spacing;
        if self.list.len() > 1 && self.list.back().is_some_and(is_replaced) {
            self.list.pop_back();
        }
        self.list.push_back(mark);
    }

    /// Drops the marks up to `index`, and returns to full precision once there is room.
    fn release(&mut self, index: u64) {
        self.list.retain(|mark| mark.index > index);
        if self.list.len() < MARKS_MAX / 4 {
            self.spacing_ms = 0;
        }
    }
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
        if index > state.marks.list.back().map(|mark| mark.index).or(state.stored).unwrap_or(0) {
            state.marks.push(Mark { time_ms: now_ms(), index });
        }
    }

    /// Returns the marks for the entries `first..=last`, which have been applied. The last mark is for `last`.
    pub(crate) fn marks(&self, first: u64, last: u64) -> Vec<Mark> {
        let state = self.state();
        let mut marks: Vec<Mark> =
            state.marks.list.iter().filter(|mark| (first..last).contains(&mark.index)).copied().collect();
        let time_ms = state.marks.list.iter().find(|mark| mark.index >= last).map_or_else(now_ms, |mark| mark.time_ms);
        marks.push(Mark { time_ms, index: last });
        marks
    }

    fn report(&self) {
        let mut report = BackupReport::default();
        let state = self.state();
        report.url = self.bucket.url().to_owned();
        report.index = state.stored.unwrap_or(0);
        report.uploaded_at_ms = state.uploaded_at_ms;
        report.pending_since_ms = state.marks.list.front().map(|mark| mark.time_ms);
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
        state.marks.release(index);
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
            let mut found = self.survey(cluster).await;
            if matches!(found, Ok((_, Some(_)))) {
                found = self.claim(cluster).await.and(found);
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_long_outage_old_and_new_marks_are_equally_precise() {
        const DAY: u64 = 864_000;
        let mark = |index| Mark { time_ms: 1_798_103_640_007 + index * 100, index };
        let mut marks = Marks::default();
        (1..=DAY).for_each(|index| marks.push(mark(index)));
        let list = marks.list.make_contiguous();
        assert!(list.len() < MARKS_MAX && list.iter().all(|kept| *kept == mark(kept.index)));
        assert_eq!((list[0], list[list.len() - 1]), (mark(1), mark(DAY)));
        assert_eq!(list.windows(2).map(|pair| pair[1].time_ms - pair[0].time_ms).max(), Some(1600));

        marks.release(DAY);
        (DAY + 1..=DAY + 10).for_each(|index| marks.push(mark(index)));
        assert_eq!(marks.list.len(), 10, "the outage is over");
    }
}
