//! The leader's backup task: uploads the log and the bases, and deletes expired objects.
//!
//! The log does not wait for a periodic base, however large that is. It waits only for the base that begins a stretch.

use std::convert::Infallible;
use std::time::Duration;

use d_engine::{ClientError, Committed, Error};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::chain::Chain;
use crate::log_object::Builder;
use crate::member::{Job, Member, SLOW, TICK};
use crate::name::{Kind, Object};
use crate::time::{from_ms, now_ms};
use crate::{BackupError, blocking};

/// A log object is uploaded at once when its entries reach this size.
const OBJECT_LEN: usize = 16 << 20;
const BLOCK_LEN: usize = 1 << 20;
/// The log since the last base causes a new base only once it exceeds this size, as well as the size of that base.
const LOG_PER_BASE_MIN: u64 = 64 << 20;
/// The longest time between two listings of the whole backup.
const AUDIT_INTERVAL: Duration = Duration::from_secs(3600);
const CONFIRM_WITHIN: Duration = Duration::from_secs(10);

impl Member<'_> {
    pub(crate) async fn lead(&self) -> Infallible {
        loop {
            // This returns while the node does not belong to a cluster.
            let _ = self.node.while_leader(|_| self.upload()).await;
            sleep(TICK).await;
        }
    }

    async fn upload(&self) -> Infallible {
        let cluster = self.node.status().cluster;
        self.state().is_uploading = false;
        let log = async {
            loop {
                let ended = self.upload_log(cluster).await;
                self.state().is_uploading = false;
                if ended.is_err() {
                    self.note(Job::Log, ended);
                    sleep(self.options.interval).await;
                }
            }
        };
        let bases = async {
            loop {
                let outcome = self.maintain(cluster).await;
                let pause = if outcome.is_ok() { TICK } else { self.options.interval.saturating_mul(SLOW) };
                self.note(Job::Base, outcome);
                sleep(pause).await;
            }
        };
        tokio::select! {
            never = log => never,
            never = bases => never,
        }
    }

    /// Uploads entries until that fails, or until it is asked to start again.
    async fn upload_log(&self, cluster: u128) -> Result<(), BackupError> {
        let (mut stream, mut last) = self.resume(cluster).await?;
        self.state().is_uploading = true;
        let mut due = Instant::now();
        while let Some(builder) = self.collect(&mut stream, last, due).await? {
            due = Instant::now() + self.options.interval;
            last = builder.last;
            self.put_log(cluster, builder).await?;
            if !self.state().is_uploading {
                break;
            }
            stream.release(last);
            self.note_stored(last, Some(now_ms()));
            self.note(Job::Log, Ok(()));
        }
        // What was known about the store has turned out to be wrong.
        self.state().stored = None;
        Ok(())
    }

    async fn put_log(&self, cluster: u128, builder: Builder) -> Result<(), BackupError> {
        let (first, last) = (builder.first, builder.last);
        let marks = self.marks(first, last);
        let time_ms = marks.last().map_or(0, |mark| mark.time_ms);
        let object = Object { kind: Kind::Log, cluster, first, last, time_ms, size: 0 };
        let size = self.bucket.put_log(&object, blocking(move || builder.finish(cluster, &marks)).await).await?;
        self.state().uploaded_bytes += size;
        Ok(())
    }

    /// Returns the entries after the end of the backup, and that end. If the log no longer has them, this first uploads a base.
    async fn resume(&self, cluster: u128) -> Result<(Committed, u64), BackupError> {
        if let (chain, Some(end)) = self.survey(cluster).await? {
            let time_ms = chain.bases.iter().chain(&chain.logs).map(|object| object.time_ms).max();
            let end = self.check_end(chain, end).await?;
            self.claim(cluster).await?;
            self.note_stored(end, time_ms);
            let stream = self.stream(end + 1)?;
            if self.node.status().purged <= end {
                return Ok((stream, end));
            }
            let node = self.node.id();
            tracing::warn!(
                node,
                "the log after entry {end} was purged before its upload; the backup resumes with a base"
            );
        } else {
            self.claim(cluster).await?;
        }
        // Opened before the snapshot, so that the entries after the snapshot cannot be purged.
        let stream = self.stream(0)?;
        let (object, source) = self.snapshot(cluster).await?;
        let own_entry = self.stream(object.last)?.next(1).await;
        stream.release(object.last);
        self.bucket.put_base(&object, source).await?;
        // A restore does not need the base's last entry, but `check_end` has nothing else to compare until the next write.
        if let Ok(Some(entries)) = own_entry {
            let mut builder = Builder::after(object.last.saturating_sub(1));
            builder.push(&entries[..1])?;
            self.put_log(cluster, builder).await?;
        }
        self.note_stored(object.last, Some(now_ms()));
        // If the log outgrows the backlog during every base, `maintain` never gets its turn.
        let retention = async { self.delete_expired(&self.bucket.chain(cluster, 0).await?).await };
        self.note(Job::Retention, retention.await);
        Ok((stream, object.last))
    }

    /// Checks that the end of the backup is this cluster's history, and returns the last intact entry.
    ///
    /// The cluster id does not settle this, because data directories can be rolled back, and an archive can be restored twice.
    async fn check_end(&self, mut chain: Chain, mut end: u64) -> Result<u64, BackupError> {
        let other = |index| BackupError::OtherHistory { url: self.bucket.url().to_owned(), index };
        // After this, the node has applied all that any leader could have uploaded before the listing.
        let ready = self.node.wait_ready(CONFIRM_WITHIN).await;
        ready.map_err(|error| ClientError::unavailable(error.to_string()))?;
        let status = self.node.status();
        let base = chain.bases.last().map_or(0, |base| base.last);
        if let Some(index) = chain.logs.iter().map(|log| log.last).chain([end]).find(|index| *index > status.applied) {
            return Err(other(index));
        }
        while let Some(at) = chain.logs.iter().rposition(|log| log.last == end) {
            let object = chain.logs.remove(at);
            let read = async { self.bucket.decode(&object, self.bucket.get(&object).await?).await };
            let stored = match read.await {
                Ok((log, _)) => log.entries,
                Err(error) if error.is_damage() => {
                    tracing::warn!(node = status.node, "{error}; uploading these entries again");
                    end = chain.reach(base.max(object.first - 1));
                    continue;
                }
                Err(error) => return Err(error),
            };
            let mut next = object.first.max(status.purged + 1);
            let mut stream = self.stream(next)?;
            while next <= end {
                let own = match stream.next(BLOCK_LEN).await {
                    Err(Error::Compacted { .. }) => break,
                    own => own?.ok_or(ClientError::ShuttingDown)?,
                };
                let stored = &stored[(next - object.first) as usize..];
                if let Some((entry, _)) = own.iter().zip(stored).find(|(own, stored)| own != stored) {
                    return Err(other(entry.index));
                }
                next += own.len() as u64;
            }
            break;
        }
        Ok(end)
    }

    fn stream(&self, from: u64) -> Result<Committed, BackupError> {
        let stream = self.node.committed(from)?;
        stream.set_max_held_bytes(self.options.backlog_bytes);
        Ok(stream)
    }

    /// Collects the entries after `last` until they fill an object, or until it is `due` and there is at least one.
    async fn collect(&self, stream: &mut Committed, last: u64, due: Instant) -> Result<Option<Builder>, BackupError> {
        let (mut builder, mut applied_when_due) = (Builder::after(last), None);
        while builder.len < OBJECT_LEN {
            if !self.state().is_uploading {
                return Ok(None);
            }
            let (now, is_empty) = (Instant::now(), builder.len == 0);
            if !is_empty && now >= due && builder.last >= *applied_when_due.get_or_insert(self.node.status().applied) {
                break;
            }
            match timeout_at(if now < due { due } else { now + TICK }, stream.next(BLOCK_LEN)).await {
                Ok(entries) => {
                    let entries = entries?.ok_or(ClientError::ShuttingDown)?;
                    builder = blocking(move || builder.push(&entries).map(|()| builder)).await?;
                }
                Err(_) if is_empty && self.node.status().applied <= last => self.note(Job::Log, Ok(())),
                Err(_) => {}
            }
        }
        Ok(Some(builder))
    }

    /// Checks the whole backup, deletes what has expired, and uploads the next base if it becomes due within an hour.
    async fn maintain(&self, cluster: u128) -> Result<(), BackupError> {
        let stored = self.uploaded_up_to(0).await;
        let (listed, uploaded_bytes) = (Instant::now(), self.state().uploaded_bytes);
        let chain = self.bucket.chain(cluster, 0).await?;
        let Some(base) = chain.bases.last().filter(|base| chain.reach(base.last) >= stored).copied() else {
            tracing::warn!(node = self.node.id(), "objects are missing from {}; uploading again", self.bucket.url());
            let mut state = self.state();
            (state.is_uploading, state.stored) = (false, None);
            return Ok(());
        };
        self.note(Job::Retention, self.delete_expired(&chain).await);
        let log_bytes: u64 = chain.logs_between(base.last, u64::MAX).iter().map(|log| log.size).sum();
        drop(chain);
        // The base is known to be current up to this entry.
        let mut current = base.last;
        while listed.elapsed() < AUDIT_INTERVAL {
            let stored = self.uploaded_up_to(0).await;
            let is_old = from_ms(base.time_ms).elapsed().is_ok_and(|age| age >= self.options.base_interval);
            let is_outgrown =
                log_bytes + (self.state().uploaded_bytes - uploaded_bytes) > base.size.max(LOG_PER_BASE_MIN);
            if stored > current && (is_old || is_outgrown) {
                let (object, source) = self.snapshot(cluster).await?;
                if object.last > base.last {
                    // A base that is ahead of the log would look like the end of a gap.
                    self.uploaded_up_to(object.last).await;
                    return self.bucket.put_base(&object, source).await;
                }
                // There were only no-ops and membership changes, which a snapshot does not include.
                current = stored;
            }
            self.note(Job::Base, Ok(()));
            sleep(TICK).await;
        }
        Ok(())
    }

    /// Waits until the log is being uploaded and has reached `index`, and returns how far it has come.
    async fn uploaded_up_to(&self, index: u64) -> u64 {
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

    async fn delete_expired(&self, chain: &Chain) -> Result<(), BackupError> {
        let Some(keep) = self.options.keep else { return Ok(()) };
        let [bases, logs] = chain.expired(now_ms().saturating_sub(keep.as_millis().try_into().unwrap_or(u64::MAX)));
        // Oldest first, and before the log, so that an interruption leaves no base without the log that follows it.
        for base in bases {
            self.bucket.delete(&[base]).await?;
        }
        self.bucket.delete(&logs).await
    }

    /// Takes the snapshot for a base. Even if uploads keep failing, this takes at most a fifth of the time.
    async fn snapshot(
        &self,
        cluster: u128,
    ) -> Result<(Object, Box<dyn d_engine::recovery::SnapshotSource>), BackupError> {
        let earliest = self.state().next_snapshot;
        sleep_until(earliest.unwrap_or_else(Instant::now)).await;
        let started = Instant::now();
        let source = self.node.fetch_snapshot(true).await;
        self.state().next_snapshot = Some(started + started.elapsed() * 5);
        let source = source?;
        let index = source.head().metadata.last_included.index;
        Ok((Object { kind: Kind::Base, cluster, first: index, last: index, time_ms: now_ms(), size: 0 }, source))
    }
}
