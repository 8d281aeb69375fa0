//! The disk thread, which writes the log and hard state in sequence order, with one fsync per group (group commit).
//!
//! All writes that are queued when the disk becomes free form one group, and the next group accumulates meanwhile.
//! Earlier log writes are flushed before a hard state is saved. An error is never retried: the node stops participating
//! and writes nothing more. The exception is a shortage of space, file descriptors or memory that the store reports
//! before writing anything. That write is retried, and later ones wait behind it.

pub(crate) mod damage;
pub(crate) mod delay;
pub(crate) mod hard_state;
pub(crate) mod log_read;
pub(crate) mod shortage;
pub(crate) mod writer;

use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine_core::{Entry, Error, LogId, LogStore, MetaStore};
use d_engine_raft::{Input, Write};
use tokio::runtime::Handle;

use crate::damage::Damage;
use crate::disk::delay::DiskDelay;
use crate::disk::shortage::retry_while_short;
use crate::disk::writer::Writing;
use crate::event_loop::EventLoop;
use crate::metrics::Work;
use crate::snapshots::store::SnapshotStore;
use crate::util::queue::{Queue, Sleep};

/// Bytes of entries that are appended by one call, at most; a single larger write is appended alone.
const APPENDED_LEN_MAX: usize = 64 << 20;
/// How often a node that keeps writing after a storage failure updates its recorded progress.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Writes on their way to the disk; bounded, because the consensus core bounds the entries that are not applied.
pub(crate) type DiskQueue = Queue<DiskJob>;

/// What the disk thread performs.
pub(crate) enum DiskJob {
    /// A write of the consensus core.
    Write(Write),
    /// Writes up to this number, begun on another thread by a store that waits although it has promised not to
    /// ([`Writer`](crate::disk::writer::Writer)).
    Begun { seq: u64, writing: Writing },
    /// Removes the log's record that it is in doubt.
    ClearDoubt,
}

impl DiskJob {
    /// The sequence number of the last write, if the consensus core waits for this job.
    pub(crate) fn seq(&self) -> Option<u64> {
        match self {
            Self::Write(write) => Some(write.seq),
            Self::Begun { seq, .. } => Some(*seq),
            Self::ClearDoubt => None,
        }
    }
}

/// The stores, as the disk thread uses them.
pub(crate) struct Disk {
    log: Arc<dyn LogStore>,
    meta: Arc<dyn MetaStore>,
    runtime: Handle,
    /// Entries of consecutive writes, appended by one call.
    appended: Vec<Entry>,
    appended_len: usize,
    /// The time spent on writes since the last flush, if there were any.
    unflushed: Option<Duration>,
    /// The entry at which the log ends once it is flushed, if that has changed.
    last: Option<LogId>,
    progress_refreshed: Instant,
    work: Arc<Work>,
    snapshots: Arc<SnapshotStore>,
    delay: DiskDelay,
}

impl Disk {
    pub(crate) fn new(
        log: Arc<dyn LogStore>,
        meta: Arc<dyn MetaStore>,
        runtime: Handle,
        work: Arc<Work>,
        snapshots: Arc<SnapshotStore>,
        delay: DiskDelay,
    ) -> Self {
        Self {
            log,
            meta,
            runtime,
            appended: Vec::new(),
            appended_len: 0,
            unflushed: None,
            last: None,
            progress_refreshed: Instant::now(),
            work,
            snapshots,
            delay,
        }
    }

    /// Serves `queue` until it is closed and empty.
    pub(crate) fn run(mut self, queue: &DiskQueue, events: &EventLoop) {
        let mut jobs = Vec::new();
        let space = Space { queue, events };
        while queue.take_all(&mut jobs, None, Sleep::Light) {
            if jobs.is_empty() {
                continue;
            }
            let last = jobs.iter().rev().find_map(DiskJob::seq);
            self.delay.wait(|| queue.is_closed());
            match self.perform(&mut jobs, &space) {
                Ok(()) => last.into_iter().for_each(|seq| events.report(Input::Persisted { seq })),
                Err(error) => {
                    tracing::error!(%error, "failed to write the log or hard state; this node is no longer participating in the cluster");
                    match error {
                        Error::Corrupt { .. } => events.report_damage(Damage::Unwritable, error.to_string()),
                        _ => events.report_storage_error(&error, error.to_string()),
                    }
                    events.journal().progress.refresh();
                    return drain(queue);
                }
            }
        }
        events.journal().progress.refresh();
        // Everything acknowledged is durable already; this only spares the next start a recovery. A custom store may write by
        // path, and so into a directory that has taken the place of the node's.
        if self.snapshots.check_place().is_ok()
            && let Err(error) = self.runtime.block_on(self.log.flush()).and_then(|()| self.meta.flush())
        {
            tracing::warn!(%error, "the final flush of the log failed");
        }
    }

    fn perform(&mut self, jobs: &mut Vec<DiskJob>, space: &Space<'_>) -> Result<(), Error> {
        let journal = space.events.journal();
        for job in jobs.drain(..) {
            let write = match job {
                DiskJob::Write(write) => write,
                DiskJob::Begun { writing, .. } => {
                    self.flush(space)?;
                    self.runtime.block_on(writing)?;
                    continue;
                }
                DiskJob::ClearDoubt => {
                    self.wait_for(space, || self.runtime.block_on(self.log.clear_doubt()))?;
                    tracing::info!("the log is no longer in doubt; this node participates in elections again");
                    continue;
                }
            };
            if let Some(hard_state) = &write.hard_state {
                self.flush(space)?;
                self.wait_for(space, || self.meta.save_hard_state(hard_state))?;
                journal.progress.note_saved(hard_state);
            }
            if let Some(up_to) = write.purge {
                self.flush(space)?;
                self.wait_for(space, || self.runtime.block_on(self.log.purge(up_to)))?;
                // A leader's snapshot can replace the whole log.
                if self.log.last_index() == up_to.index {
                    journal.progress.note_durable(up_to);
                    journal.progress.refresh();
                }
                self.snapshots.purged(up_to);
            }
            let truncated = write.replace_from.map(|from| LogId::new(0, from.saturating_sub(1)));
            self.last = write.entries.last().map(Entry::id).or(truncated).or(self.last);
            match write.replace_from {
                Some(from) => {
                    self.append(space)?;
                    journal.progress.note_truncation(from);
                    self.write(space, |disk| {
                        disk.runtime.block_on(disk.log.replace_from(from, write.entries.clone()))
                    })?;
                }
                None => self.gather(write.entries, space)?,
            }
        }
        self.flush(space)?;
        // The node acknowledges writes until it has stopped.
        if journal.is_marked() || self.progress_refreshed.elapsed() >= REFRESH_INTERVAL {
            journal.progress.refresh();
            self.progress_refreshed = Instant::now();
        }
        Ok(())
    }

    fn gather(&mut self, entries: Vec<Entry>, space: &Space<'_>) -> Result<(), Error> {
        let len: usize = entries.iter().map(Entry::encoded_len).sum();
        if self.appended_len + len > APPENDED_LEN_MAX {
            self.append(space)?;
        }
        self.appended_len += len;
        if self.appended.is_empty() {
            self.appended = entries;
        } else {
            self.appended.extend(entries);
        }
        Ok(())
    }

    fn append(&mut self, space: &Space<'_>) -> Result<(), Error> {
        if !self.appended.is_empty() {
            self.appended_len = 0;
            let entries = std::mem::take(&mut self.appended);
            // Cloning an entry does not copy its data.
            self.write(space, |disk| disk.runtime.block_on(disk.log.persist_entries(entries.clone())))?;
        }
        Ok(())
    }

    /// Times a write as part of the next flush, because a store may commit in either call.
    fn write(&mut self, space: &Space<'_>, write: impl Fn(&Self) -> Result<(), Error>) -> Result<(), Error> {
        let mut start = Instant::now();
        self.wait_for(space, || {
            // Waiting for space or for a server is not latency.
            start = Instant::now();
            write(self)
        })?;
        *self.unflushed.get_or_insert_default() += start.elapsed();
        Ok(())
    }

    fn flush(&mut self, space: &Space<'_>) -> Result<(), Error> {
        self.append(space)?;
        if let Some(writing) = self.unflushed.take() {
            let start = Instant::now();
            if !self.log.is_write_durable() {
                self.wait_for(space, || self.runtime.block_on(self.log.flush()))?;
            }
            self.work.syncs.record(writing + start.elapsed());
        }
        if let Some(last) = self.last.take() {
            space.events.journal().progress.note_durable(last);
        }
        Ok(())
    }

    /// Writes, and retries while the system is short of space; gives up when the node shuts down.
    fn wait_for(&self, space: &Space<'_>, mut write: impl FnMut() -> Result<(), Error>) -> Result<(), Error> {
        let mut is_refused = false;
        let write = || {
            if std::mem::replace(&mut is_refused, true) {
                self.purge_ahead(space.queue);
            }
            write()
        };
        retry_while_short("writing the log", space.events, || space.queue.is_closed(), write)
    }

    /// Purges early what a later write is to purge: that may free the space which this one needs. Only entries that a snapshot of this
    /// node covers and that are in the log, so that nothing else is lost whatever comes in between. A failure is reported when the
    /// later write is done.
    fn purge_ahead(&self, queue: &DiskQueue) {
        let purge = |job: &DiskJob| match job {
            DiskJob::Write(write) => write.purge,
            DiskJob::Begun { .. } | DiskJob::ClearDoubt => None,
        };
        let Some(up_to) = queue.look(|jobs| jobs.iter().rev().find_map(purge)) else { return };
        let is_kept = self.snapshots.newest().is_some_and(|newest| newest.at().index >= up_to.index);
        let in_log = || self.runtime.block_on(self.log.entry(up_to.index));
        if is_kept
            && up_to.index > self.log.purged().index
            && matches!(in_log(), Ok(Some(entry)) if entry.id() == up_to)
        {
            let _ = self.runtime.block_on(self.log.purge(up_to));
        }
    }
}

/// What a write needs to wait for space.
struct Space<'a> {
    queue: &'a DiskQueue,
    events: &'a EventLoop,
}

/// After a failure nothing is written any more.
fn drain(queue: &DiskQueue) {
    let mut dropped = Vec::new();
    while queue.take_all(&mut dropped, None, Sleep::Light) {
        dropped.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use async_trait::async_trait;
    use d_engine_core::{EntryKind, StorageEngine as _};

    use crate::event_loop::Bounds;
    use crate::util::test_hooks::{HookedLog, LogHooks};

    /// Remembers how many bytes each call appended.
    #[derive(Default)]
    struct Recorder {
        appended: Mutex<Vec<usize>>,
    }

    #[async_trait]
    impl LogHooks for Recorder {
        async fn before_append(&self, entries: &[Entry]) -> Result<(), Error> {
            self.appended.lock().unwrap().push(entries.iter().map(Entry::encoded_len).sum());
            Ok(())
        }
    }

    #[test]
    fn writes_of_one_group_are_appended_together_up_to_a_bound() {
        let tokio = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let engine = d_engine_mem::MemStorageEngine::new();
        let recorder = Arc::new(HookedLog::new(engine.log_store(), Recorder::default()));
        let log: Arc<dyn LogStore> = Arc::clone(&recorder) as _;
        let snapshots = Arc::new(SnapshotStore::temporary("unused".into(), 1));
        let mut disk = Disk::new(
            log,
            engine.meta_store(),
            tokio.handle().clone(),
            Arc::default(),
            snapshots,
            DiskDelay::default(),
        );
        let write = |index| {
            let entries = vec![Entry::new(index, 1, EntryKind::Command, vec![0; APPENDED_LEN_MAX / 5])];
            DiskJob::Write(Write { seq: index, entries, ..Write::default() })
        };
        let (queue, events) = (DiskQueue::new(), EventLoop::new(Bounds { calls: 1, bytes: 1, messages: 1 }));
        let space = Space { queue: &queue, events: &events };
        disk.perform(&mut (1..=6).map(write).collect(), &space).unwrap();
        let appended = recorder.appended.lock().unwrap();
        assert_eq!(appended.len(), 2, "four and two");
        assert!(appended.iter().all(|len| *len <= APPENDED_LEN_MAX), "{appended:?}");
        assert_eq!(recorder.last_index(), 6);
    }
}
