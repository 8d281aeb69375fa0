//! Compaction and garbage collection, with few requests while the store is idle.
//!
//! SlateDB's compactor talks to its worker and to the writer by polling the bucket. Frequent polls cost money, and rare ones stall the
//! writes, so the compactor runs only while it has work.

use std::sync::Arc;
use std::time::Duration;

use slatedb::admin::Admin;
use slatedb::compactor::{CompactionSchedulerSupplier as _, SizeTieredCompactionSchedulerSupplier};
use slatedb::config::{CompactionWorkerOptions, CompactorOptions, GarbageCollectorOptions};
use slatedb::{CompactorBuilder, Db, Error, SstBlockSize};
use tokio::time::sleep;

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
const COLLECTION_INTERVAL: Duration = Duration::from_secs(10 * 60);

pub(crate) async fn compact_on_demand(db: Db, guard: Arc<Guard>) {
    let mut status = db.subscribe();
    while status.wait_for(|status| status.current_manifest.l0().len() >= NEW_TABLES_MIN).await.is_ok() {
        // A handle that was fenced must not disturb the new owner's compactor.
        if db.refresh_manifest().await.is_err() {
            return;
        }
        if let Err(error) = compact(&db, &guard).await {
            // This is no outage, which SlateDB waits out. If the writer has failed too, its own error says more.
            if db.refresh_manifest().await.is_ok() {
                guard.health.fail(Failure::Other(format!("compacting {guard}: {error}")));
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
    let scheduler = SizeTieredCompactionSchedulerSupplier.compaction_scheduler(&options);
    let admin = Admin::builder(guard.prefix.path(), guard.clone()).build();
    let finished = async {
        loop {
            sleep(2 * POLL_INTERVAL).await;
            let state = admin.read_compactor_state_view().await?;
            db.refresh_manifest().await?;
            let is_busy = state.compactions().is_some_and(|all| all.recent_compactions().any(|job| job.active()));
            if !is_busy && scheduler.propose(&state).is_empty() {
                return Ok(());
            }
        }
    };
    let builder = CompactorBuilder::new(guard.prefix.path(), guard.clone());
    let compactor = builder.with_options(options).with_sst_block_size(BLOCK_SIZE).build();
    let result = tokio::select! {
        result = compactor.run() => result,
        result = finished => result,
    };
    result.and(compactor.stop().await)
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
