//! The writer's work between chunks. None of it changes the replicated state.

use d_engine_core::sync::{lock, read_lock, write_lock};
use d_engine_core::{KvStore, Result};

use super::Writer;
use crate::shared::Shared;
use crate::store::scan::Present;
use crate::watch::saved;

/// The maximum number of deferred-deletion steps per tick.
const SWEEPS_PER_TICK: usize = 16;

impl Writer {
    /// Makes the state durable, along with the figures and the watch history from which the next start resumes.
    pub(crate) fn flush(&self, shared: &Shared) -> Result<()> {
        // The size of the data is unknown while deletions are pending, also after the next start. Only a shortage leaves some.
        while self.sweep(shared, &|| true)? {}
        self.save_watch_history(shared);
        self.save_figures(shared);
        shared.store.flush()
    }

    pub(crate) fn limit_saved_history(&self, bytes: u64) {
        write_lock(&self.live).saved_history_bytes_max = bytes;
    }

    /// Empties the staging area.
    pub(crate) fn settle(&self, shared: &Shared) -> Result<()> {
        let _only_writer = write_lock(&self.live);
        shared.store.settle()
    }

    /// Runs some steps of the pending large deletions, and returns whether more can follow at once.
    pub(crate) fn sweep(&self, shared: &Shared, has_time: &dyn Fn() -> bool) -> Result<bool> {
        for _ in (0..SWEEPS_PER_TICK).take_while(|step| shared.store.has_pending() && (*step == 0 || has_time())) {
            let live = write_lock(&self.live);
            live.retention.release(&shared.store, &shared.reads.paging.holds);
            if !shared.store.sweep()? {
                break;
            }
        }
        Ok(shared.store.is_sweeping())
    }

    /// Removes some compacted history, or measures some, and returns whether any work remains.
    pub(crate) fn maintain_history(&self, shared: &Shared, has_time: &dyn Fn() -> bool) -> Result<bool> {
        // Checked first, because the exclusive lock waits for the queries that are starting.
        if !read_lock(&self.live).retention.has_work(&shared.reads.paging.holds) {
            return Ok(false);
        }
        let mut live = write_lock(&self.live);
        // After a failed write or snapshot installation, the store's history is unknown.
        if live.stale {
            return Ok(false);
        }
        let result = live.retention.maintain(&shared.store, &shared.reads.paging.holds, has_time);
        self.show_counts(shared, &live);
        result.map(|()| live.retention.has_work(&shared.reads.paging.holds))
    }

    /// Publishes the size of the data on disk, and returns whether some records have yet to be measured.
    pub(crate) fn measure_data(&self, shared: &Shared) -> Result<bool> {
        let Some(size) = &self.records_size else { return Ok(false) };
        let live = read_lock(&self.live);
        let mut size = lock(size);
        let is_settled = !live.stale && !shared.store.is_sweeping();
        let book = shared.reads.book.now();
        if is_settled && let Some(cuts) = size.survey(&Present(&*shared.store), &book)? {
            shared.reads.count_index.cut(&cuts, &book, live.tables.settings.history.is_some());
        }
        let records = size.bytes().filter(|_| is_settled && live.retention.is_measured());
        *lock(&self.disk_data_bytes) = records.map(|bytes| bytes + live.retention.bytes());
        Ok(is_settled && size.bytes().is_none())
    }

    /// Splits some segments of the count index, and returns whether more may be too large.
    pub(crate) fn split_segments(&self, shared: &Shared, has_time: &dyn Fn() -> bool) -> Result<bool> {
        let live = read_lock(&self.live);
        // During a sweep, a scan may have to skip any number of deleted records.
        if live.stale || shared.store.is_sweeping() {
            return Ok(false);
        }
        let book = shared.reads.book.now();
        let mut owed = shared.reads.count_index.take_owed_splits();
        let unsurveyed = self.records_size.as_ref().and_then(|size| lock(size).unsurveyed());
        while shared.reads.count_index.split(&Present(&*shared.store), &book, unsurveyed.as_deref())? {
            owed = owed.saturating_sub(1);
            if owed == 0 && !has_time() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) fn data_bytes(&self, shared: &Shared) -> Option<u64> {
        shared.store.memory_bytes().or_else(|| *lock(&self.disk_data_bytes))
    }

    /// Saves the watch history in the store, with the state that it leads up to.
    fn save_watch_history(&self, shared: &Shared) {
        let mut live = write_lock(&self.live);
        if !live.stale && live.saved_history.is_empty() {
            let records = shared.watches.saved(shared.last_applied());
            if records.iter().map(|record| record.len() as u64).sum::<u64>() <= live.saved_history_bytes_max {
                live.saved_history = saved::save(&*shared.store, records);
            }
        }
    }

    /// Saves the size of the records and the count index. After an error, the next start measures them.
    fn save_figures(&self, shared: &Shared) {
        let live = write_lock(&self.live);
        let Some(size) = self.records_size.as_ref().filter(|_| !live.stale) else { return };
        let len_max = shared.store.store_limits().value_bytes();
        let batches =
            [lock(size).to_batch(len_max), shared.reads.count_index.to_batch(&shared.reads.book.now(), len_max)];
        for batch in batches.into_iter().flatten() {
            let _ = shared.store.write(batch);
        }
    }
}
