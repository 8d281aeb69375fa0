//! Compaction and garbage collection, with few requests while the store is idle.
//!
//! SlateDB's compactor talks to its worker and to the writer by polling the bucket. Frequent polls cost money, and rare ones stall the
//! writes, so the compactor runs only while it has work.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use object_store::path::Path;
use slatedb::admin::Admin;
use slatedb::compactor::{CompactionSchedulerSupplier as _, SizeTieredCompactionSchedulerSupplier};
use slatedb::config::{
    CompactionWorkerOptions, CompactorOptions, DbReaderOptions, GarbageCollectorOptions, ScanOptions,
};
use slatedb::{CompactorBuilder, Db, DbReader, DbReaderBuilder, DbReaderMode, Error, ErrorKind, SstBlockSize};
use tokio::time::{sleep, timeout};

use crate::guard::Guard;
use crate::health::Failure;

/// The size of a write buffer, and of an upload.
pub(crate) const TABLE_BYTES: usize = 32 << 20;
/// The unit of reads and of the cache.
pub(crate) const BLOCK_SIZE: SstBlockSize = SstBlockSize::Block16Kib;
/// For timers that SlateDB cannot turn off.
pub(crate) const NEVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// This many uploaded write buffers start a compaction.
const NEW_TABLES_MIN: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this many polls without progress, the tables are checked for damage. Polls do not complete during an outage.
const STALLED_POLLS: u32 = 20;
const COLLECTION_INTERVAL: Duration = Duration::from_secs(10 * 60);

pub(crate) async fn compact_on_demand(db: Db, guard: Arc<Guard>) {
    let mut status = db.subscribe();
    while status.wait_for(|status| status.current_manifest.l0().len() >= NEW_TABLES_MIN).await.is_ok() {
        // A handle that was fenced must not disturb the new owner's compactor.
        if db.refresh_manifest().await.is_err() {
            return;
        }
        if let Err(error) = compact(&db, &guard).await {
            // This is no outage, which SlateDB waits out. A rollback or another owner would explain it, and takes precedence.
            while guard.check_for_rollback().await.is_err() && guard.health.check().is_ok() {
                sleep(POLL_INTERVAL).await;
            }
            if db.refresh_manifest().await.is_ok() {
                let failure = if error.kind() == ErrorKind::Data { Failure::Corrupt } else { Failure::Other };
                guard.health.fail(failure(format!("compacting {guard}: {error}")));
            }
            return;
        }
    }
}

async fn compact(db: &Db, guard: &Arc<Guard>) -> Result<(), Error> {
    let options = CompactorOptions {
        poll_interval: POLL_INTERVAL,
        manifest_update_timeout: NEVER,
        // The job of a killed node is resumed after this time.
        worker_heartbeat_timeout: Duration::from_secs(10),
        worker: Some(CompactionWorkerOptions {
            compactions_poll_interval: POLL_INTERVAL,
            heartbeat_interval: Duration::from_secs(2),
            max_sst_size: TABLE_BYTES,
            max_fetch_tasks: 2,
            max_subcompactions: 1,
            min_filter_keys: 0,
            ..CompactionWorkerOptions::default()
        }),
        ..CompactorOptions::default()
    };
    let finished = until_compacted(db, guard, options.clone());
    let builder = CompactorBuilder::new(guard.prefix.path(), guard.clone());
    let compactor = builder.with_options(options).with_sst_block_size(BLOCK_SIZE).build();
    let result = tokio::select! {
        result = compactor.run() => result,
        result = finished => result,
    };
    result.and(compactor.stop().await)
}

/// SlateDB retries a job that meets a damaged table for ever, and reports nothing. So while no job advances, this looks for damage.
async fn until_compacted(db: &Db, guard: &Arc<Guard>, options: CompactorOptions) -> Result<(), Error> {
    let scheduler = SizeTieredCompactionSchedulerSupplier.compaction_scheduler(&options);
    let admin = Admin::builder(guard.prefix.path(), guard.clone()).build();
    let mut last_progress = None;
    let mut stalled_polls = 0;
    let mut check = read_all_tables(guard.clone()).boxed().fuse();
    loop {
        if stalled_polls < STALLED_POLLS {
            sleep(2 * POLL_INTERVAL).await;
        } else if let Ok(result) = timeout(2 * POLL_INTERVAL, &mut check).await {
            result?;
            tracing::warn!("the compaction of {guard} makes no progress, although its tables are intact");
        }
        let state = admin.read_compactor_state_view().await?;
        db.refresh_manifest().await?;
        let jobs = state.compactions().map(|all| Vec::from_iter(all.recent_compactions())).unwrap_or_default();
        if !jobs.iter().any(|job| job.active()) && scheduler.propose(&state).is_empty() {
            return Ok(());
        }
        let progress = Vec::from_iter(jobs.iter().map(|job| (job.id(), job.active(), job.output_ssts().len())));
        if last_progress.as_ref() == Some(&progress) {
            stalled_polls += 1;
        } else {
            last_progress = Some(progress);
            stalled_polls = 0;
            check = read_all_tables(guard.clone()).boxed().fuse();
        }
    }
}

/// Uses a reader of its own, because the owner's cache could hide the damage.
async fn read_all_tables(guard: Arc<Guard>) -> Result<(), Error> {
    let reader = reader(guard).with_db_cache_disabled().build().await?;
    let options = ScanOptions { read_ahead_bytes: 4 << 20, ..ScanOptions::default() };
    let pairs = reader.scan_with_options(.., &options).await;
    // The iterator does not need the reader's task, which would outlive a cancellation.
    reader.close().await?;
    let mut pairs = pairs?;
    while pairs.next().await?.is_some() {}
    Ok(())
}

/// A reader that neither polls nor writes. The default mode would write a checkpoint.
pub(crate) fn reader(guard: Arc<Guard>) -> DbReaderBuilder<Path> {
    let options = DbReaderOptions {
        manifest_poll_interval: NEVER,
        checkpoint_lifetime: 3 * NEVER,
        skip_wal_replay: true,
        ..DbReaderOptions::default()
    };
    DbReader::builder(guard.prefix.path(), guard).with_reader_mode(DbReaderMode::FollowLatest).with_options(options)
}

/// Deletes the objects that compactions and commits have replaced.
pub(crate) async fn collect_garbage(db: Db, guard: Arc<Guard>, is_local: bool) {
    let admin = Admin::builder(guard.prefix.path(), guard.clone()).build();
    let options = GarbageCollectorOptions {
        wal_options: None,
        wal_fence_options: None,
        detach_options: None,
        // These files need conditional overwrites, which a directory lacks.
        boundary_files_enabled: !is_local,
        ..GarbageCollectorOptions::default()
    };
    loop {
        sleep(COLLECTION_INTERVAL).await;
        // Only the owner may delete, and only according to a current manifest.
        if db.refresh_manifest().await.is_ok()
            && guard.check_for_rollback().await.is_ok()
            && let Err(error) = admin.run_gc_once(options.clone()).await
        {
            tracing::warn!("the garbage collection of {guard} has failed, and will be retried: {error}");
        }
    }
}
