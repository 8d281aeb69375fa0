//! The leader's backup task, and the upload of the log.
//!
//! The log does not wait for a periodic base, however large that is. It waits only for the base that begins a stretch.

use std::convert::Infallible;
use std::time::Duration;

use d_engine::{ClientError, Committed};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::log_object::Builder;
use crate::member::{Job, Member, SLOW, TICK};
use crate::name::{Kind, Object};
use crate::record::Writer;
use crate::time::now_ms;
use crate::{BackupError, blocking};

/// A log object is uploaded at once when its entries reach a size between these two, which follows the speed of the link.
const OBJECT_LEN_MIN: usize = 256 << 10;
const OBJECT_LEN_MAX: usize = 8 << 20;
/// How long entries accumulate once the uploader has caught up. Reading and compressing them one by one costs more than writing them.
const GATHER: Duration = Duration::from_millis(50);
/// How long the upload of a full object should take.
const OBJECT_TIME: Duration = Duration::from_secs(4);
pub(crate) const BLOCK_LEN: usize = 1 << 20;

impl Member<'_> {
    pub(crate) async fn lead(&self) -> Infallible {
        loop {
            // This returns while the node does not belong to a cluster.
            let _ = self.node.while_leader(|term| self.upload(term)).await;
            sleep(TICK).await;
        }
    }

    async fn upload(&self, term: u64) -> Infallible {
        self.step_down();
        let me = self.writer(term).await;
        let log = async {
            loop {
                let ended = self.upload_log(me).await;
                self.state().is_uploading = false;
                if let Err(error) = ended {
                    let is_conflict = self.publish_conflict(me, &error).await;
                    self.note(Job::Log, Err(error));
                    sleep(self.options.interval.saturating_mul(if is_conflict { SLOW } else { 1 })).await;
                }
            }
        };
        tokio::select! {
            never = log => never,
            never = self.watch_records(me) => never,
            never = self.keep_auditing(me) => never,
            never = self.keep_bases(me) => never,
        }
    }

    /// Uploads entries until that fails, or until it is asked to start again.
    async fn upload_log(&self, me: Writer) -> Result<(), BackupError> {
        let (mut stream, mut last) = self.resume(me).await?;
        self.state().round += 1;
        self.state().is_uploading = true;
        self.note(Job::Records, Ok(()));
        let (mut due, mut len_max) = (Instant::now(), OBJECT_LEN_MIN);
        while let Some(builder) = self.collect(&mut stream, last, due, len_max).await? {
            let (started, len) = (Instant::now(), builder.len);
            (due, last) = (started + self.options.interval, builder.last);
            self.poll_if_due(me).await?;
            if !self.state().is_uploading {
                break;
            }
            self.put_log(me.cluster, builder).await?;
            if started.elapsed() > 2 * OBJECT_TIME {
                len_max = (len / 2).clamp(OBJECT_LEN_MIN, len_max);
            } else if len >= len_max && started.elapsed() < OBJECT_TIME {
                len_max = (2 * len_max).min(OBJECT_LEN_MAX);
            }
            if !self.state().is_uploading {
                break;
            }
            stream.release(last);
            self.note_stored(last, Some(now_ms()));
            self.note(Job::Log, Ok(()));
        }
        Ok(())
    }

    pub(crate) async fn put_log(&self, cluster: u128, builder: Builder) -> Result<(), BackupError> {
        let marks = self.marks(builder.first, builder.last);
        let time_ms = marks.last().map_or(0, |mark| mark.time_ms);
        let object = Object::new(Kind::Log, cluster, builder.first..=builder.last, time_ms);
        let object = self.bucket.put_log(object, blocking(move || builder.finish(cluster, &marks)).await).await?;
        let mut state = self.state();
        state.uploaded_bytes += object.size;
        state.note_upload(object);
        Ok(())
    }

    /// Returns the entries after the end of the backup, and that end. If the log no longer has them, this first uploads a base.
    async fn resume(&self, me: Writer) -> Result<(Committed, u64), BackupError> {
        let cluster = me.cluster;
        let chain = loop {
            let listed = self.survey(cluster, 0).await?;
            self.check_end(me, &listed).await?;
            self.claim(cluster).await?;
            let chain = self.state().usable(&listed);
            if self.take_over(me, chain.end(0).unwrap_or(0)).await? {
                break chain;
            }
        };
        if let Some(end) = chain.end(0) {
            self.note_stored(end, chain.time_of(end));
            let stream = self.stream(end + 1)?;
            if self.node.status().purged <= end {
                return Ok((stream, end));
            }
            tracing::warn!(
                node = me.node,
                "the log after entry {end} was purged before its upload; the backup resumes with a base"
            );
        } else {
            self.note_stored(0, None);
        }
        // Opened before the snapshot, so that the entries after the snapshot cannot be purged.
        let stream = self.stream(0)?;
        let (object, source) = self.snapshot(cluster).await?;
        let own_entry = self.stream(object.last)?.next(1).await;
        stream.release(object.last);
        let checked = self.check_state().await?;
        self.put_base(object, source, checked).await?;
        // A restore does not need the base's last entry, but `check_end` has nothing else to compare until the next write.
        if let Ok(Some(entries)) = own_entry {
            let mut builder = Builder::after(object.last.saturating_sub(1));
            builder.push(&entries[..1])?;
            self.put_log(cluster, builder).await?;
        }
        self.note_stored(object.last, Some(now_ms()));
        // If the log outgrows the backlog during every base, `maintain` never gets its turn.
        let retention = async { self.delete_expired(me, &self.bucket.chain(cluster).await?).await };
        self.note(Job::Retention, retention.await);
        Ok((stream, object.last))
    }

    pub(crate) fn stream(&self, from: u64) -> Result<Committed, BackupError> {
        let stream = self.node.committed(from)?;
        stream.set_max_held_bytes(self.options.backlog_bytes);
        Ok(stream)
    }

    /// Collects the entries after `last` until they fill an object, or until it is `due` and there is at least one.
    async fn collect(
        &self,
        stream: &mut Committed,
        last: u64,
        due: Instant,
        len_max: usize,
    ) -> Result<Option<Builder>, BackupError> {
        let (mut builder, mut applied_when_due) = (Builder::after(last), None);
        while builder.len < len_max {
            if !self.state().is_uploading {
                return Ok(None);
            }
            let (now, is_empty) = (Instant::now(), builder.len == 0);
            if !is_empty && now >= due && builder.last >= *applied_when_due.get_or_insert(self.node.status().applied) {
                break;
            }
            match timeout_at(if now < due { due } else { now + TICK }, stream.next(BLOCK_LEN.min(len_max))).await {
                Ok(entries) => {
                    let entries = entries?.ok_or(ClientError::ShuttingDown)?;
                    builder = blocking(move || builder.push(&entries).map(|()| builder)).await?;
                    let is_caught_up = builder.last >= self.node.status().applied;
                    if is_caught_up && builder.len < len_max && now < due {
                        sleep_until(due.min(Instant::now() + GATHER)).await;
                    }
                }
                Err(_) if is_empty && self.node.status().applied <= last => self.note(Job::Log, Ok(())),
                Err(_) => {}
            }
        }
        Ok(Some(builder))
    }

    /// Waits until the log is being uploaded and has reached `index`, and returns how far it has come.
    pub(crate) async fn uploaded_up_to(&self, index: u64) -> u64 {
        loop {
            if let Some(stored) = self.uploaded().filter(|stored| *stored >= index) {
                return stored;
            }
            sleep(TICK).await;
        }
    }

    fn uploaded(&self) -> Option<u64> {
        let state = self.state();
        state.stored.filter(|_| state.is_uploading)
    }
}
