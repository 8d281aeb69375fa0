//! Keeps a second cluster with the same id, such as one on cloned disks, from uploading to the location.
//!
//! A clone looks like a node that restarts after a crash, except that the original is still running. So a leader that has no evidence that
//! the previous writer has stopped asks through a [record](crate::record), and waits. A running writer polls the records and refuses. If it
//! cannot, and the clone takes over, it records a fork as soon as it notices, and both stop.
//!
//! A record of the same or a higher term is from another cluster if a quorum confirms this leader after the record was listed.

use std::convert::Infallible;
use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::fs::MetadataExt as _;
use std::sync::LazyLock;
use std::time::Duration;

use d_engine::ClientError;
use ring::digest::{SHA256, digest};
use tokio::time::{Instant, sleep};

use crate::member::{CONFIRM_WITHIN, Job, Member, TICK};
use crate::name::Kind;
use crate::record::{Fact, Record, Records, Writer};
use crate::{BackupError, blocking};

const POLL_INTERVAL_MAX: Duration = Duration::from_secs(20);

impl Member<'_> {
    /// Identifies this leader. The id stays the same only while the same kernel has the same directory, which only one process can lock.
    pub(crate) async fn writer(&self, term: u64) -> Writer {
        static BOOT: LazyLock<String> = LazyLock::new(|| {
            std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_else(|_| random_id().to_string())
        });
        let (dir, status) = (self.node.data_directory(), self.node.status());
        let place = blocking(move || {
            let found = dir.within(|dir| Ok(dir.metadata().ok())).ok().flatten();
            let (device, inode) = found.map_or((0, 0), |found| (found.dev(), found.ino()));
            digest(&SHA256, format!("{} {device} {inode} {}", *BOOT, status.incarnation).as_bytes())
        });
        let place = place.await;
        let id = u64::from_le_bytes(std::array::from_fn(|at| place.as_ref()[at]));
        Writer { cluster: status.cluster, term, node: status.node, id }
    }

    /// Becomes the writer of a backup that ends at `end`. Returns false after a wait, during which the backup may have changed.
    pub(crate) async fn take_over(&self, me: Writer, end: u64) -> Result<bool, BackupError> {
        let mut records = self.records(me).await?;
        if let Some(previous) = records.newest_writer().filter(|previous| !self.has_ended(*previous, me, &records)) {
            let wait = 2 * self.poll_interval() + Duration::from_secs(1);
            let (node, seconds) = (previous.node, wait.as_secs());
            tracing::info!(
                node = me.node,
                "the backup resumes in {seconds} s, unless another copy of node {node} is still uploading"
            );
            self.bucket.put_record(me.record(Fact::Asks, 0)).await?;
            let asked = Instant::now();
            while asked.elapsed() < wait {
                sleep(self.poll_interval() / 4).await;
                self.records(me).await?;
            }
            self.state().silent_writer = Some(previous);
            return Ok(false);
        }
        if records.find(me, Fact::Writes).is_none() {
            self.bucket.put_record(me.record(Fact::Writes, end)).await?;
            records = self.records(me).await?;
            self.bucket.remove_partial_uploads(me.cluster, Kind::Log).await;
            if let Ok(_no_upload) = self.base_upload.try_lock() {
                self.bucket.remove_partial_uploads(me.cluster, Kind::Base).await;
            }
        }
        let is_stale = |record: &Record| match record.fact {
            Fact::Writes | Fact::Stopped | Fact::Asks => record.writer.term < me.term && self.options.keep.is_some(),
            Fact::Rival => record.writer.id == me.id,
            _ => false,
        };
        self.bucket.discard(records.0.iter().copied().filter(is_stale).collect()).await;
        let mut state = self.state();
        state.unchecked_bases.extend(records.of([Fact::Unchecked]).map(|record| record.base()));
        state.silent_writer = None;
        (state.own_record, state.polled) = (records.find(me, Fact::Writes), Some(Instant::now()));
        Ok(true)
    }

    fn has_ended(&self, previous: Writer, me: Writer, records: &Records) -> bool {
        previous.id == me.id
            || records.find(previous, Fact::Stopped).is_some()
            || self.is_of_this_cluster(previous, records)
            || self.state().silent_writer == Some(previous)
    }

    /// Whether this process has seen `writer` lead. A refused cluster may have elected the same node in the same term.
    pub(crate) fn is_of_this_cluster(&self, writer: Writer, records: &Records) -> bool {
        let state = self.state();
        let has_seen = |writer: Writer| state.leaders.contains(&(writer.term, writer.node));
        has_seen(writer) && !records.of([Fact::Refused, Fact::Rival]).any(|record| has_seen(record.writer))
    }

    /// Lists the records, and fails if they forbid uploads.
    async fn records(&self, me: Writer) -> Result<Records, BackupError> {
        let (records, url) = (self.bucket.records(me.cluster).await?, self.bucket.url().to_owned());
        if let Some(index) = records.fork() {
            return Err(BackupError::Forked { url, index });
        }
        let other = records.of([Fact::Writes]).find(|record| record.writer != me && record.writer.term >= me.term);
        if let Some(other) = other {
            self.confirm(me).await?;
            return Err(BackupError::OtherWriter { url, index: other.index });
        }
        let is_refused = records.of([Fact::Refused]).any(|record| record.writer.id == me.id);
        if is_refused {
            self.state().silent_writer = None;
            return Err(BackupError::OtherWriter { url, index: records.reached() });
        }
        Ok(records)
    }

    /// Fails unless a quorum confirms that `me` is still the leader. The node has then applied all that any leader could have uploaded.
    pub(crate) async fn confirm(&self, me: Writer) -> Result<(), BackupError> {
        let ready = self.node.wait_ready(CONFIRM_WITHIN).await;
        ready.map_err(|error| ClientError::unavailable(error.to_string()))?;
        let now = *self.node.watch_leadership().borrow();
        if (now.term, now.leader) != (me.term, Some(me.node)) {
            return Err(ClientError::unavailable("the node is no longer the leader").into());
        }
        Ok(())
    }

    /// If `error` shows a second cluster, stops the upload and informs that cluster and the readers. Returns whether it does.
    pub(crate) async fn publish_conflict(&self, me: Writer, error: &BackupError) -> bool {
        let common = match error {
            BackupError::OtherWriter { index, .. } => Some(*index),
            BackupError::OtherHistory { index, .. } => Some(index.saturating_sub(1)),
            BackupError::OtherRestore { .. } => None,
            BackupError::Forked { .. } => {
                self.state().is_uploading = false;
                return true;
            }
            _ => return false,
        };
        let record = {
            let mut state = self.state();
            state.is_uploading = false;
            match common.filter(|_| state.own_record.is_some()) {
                Some(index) => me.record(Fact::Fork, index.min(state.stored.unwrap_or(index))),
                None => me.record(Fact::Rival, 0),
            }
        };
        // After a failure, the next attempt to upload finds the conflict again.
        if self.bucket.records(me.cluster).await.is_ok_and(|records| records.find(me, record.fact).is_none()) {
            let _ = self.bucket.put_record(record).await;
        }
        true
    }

    pub(crate) async fn watch_records(&self, me: Writer) -> Infallible {
        loop {
            sleep(self.poll_interval()).await;
            // Also while the first base is being uploaded, and while uploads fail.
            if self.state().own_record.is_some_and(|record| record.writer == me) {
                let outcome = self.poll(me).await;
                if let Err(error) = &outcome {
                    self.publish_conflict(me, error).await;
                }
                self.note(Job::Records, outcome);
            }
        }
    }

    /// Polls before an upload if another leader may have taken over since the last poll, or if a directory may have been unmounted.
    pub(crate) async fn poll_if_due(&self, me: Writer) -> Result<(), BackupError> {
        let is_recent = self.state().polled.is_some_and(|at| at.elapsed() < self.poll_interval() * 3 / 2);
        if is_recent && !self.bucket.is_directory() { Ok(()) } else { self.poll(me).await }
    }

    async fn poll(&self, me: Writer) -> Result<(), BackupError> {
        let (started, own_record) = (Instant::now(), self.state().own_record);
        let mut records = self.records(me).await?;
        if records.find(me, Fact::Writes) != own_record {
            self.start_again(
                "this node's record has disappeared, as it does when a file system is mounted or unmounted",
            );
            return Ok(());
        }
        let askers: Vec<Writer> = records.of([Fact::Asks]).map(|record| record.writer).collect();
        for asker in askers {
            if asker != me && asker.term >= me.term && records.find(asker, Fact::Refused).is_none() {
                self.confirm(me).await?;
                let refusal = asker.record(Fact::Refused, 0);
                self.bucket.put_record(refusal).await?;
                records.0.push(refusal);
            }
        }
        let rival =
            records.rival().map(|rival| BackupError::Rival { url: self.bucket.url().to_owned(), node: rival.node });
        self.note(Job::Rivals, rival.map_or(Ok(()), Err));
        let mut state = self.state();
        (state.polled, state.base_requests) = (Some(started), records.of([Fact::Base]).collect());
        Ok(())
    }

    fn poll_interval(&self) -> Duration {
        self.options.interval.saturating_mul(4).clamp(TICK, POLL_INTERVAL_MAX)
    }
}

pub(crate) fn random_id() -> u64 {
    RandomState::new().hash_one(())
}
