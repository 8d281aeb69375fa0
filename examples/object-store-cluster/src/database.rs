//! Opens SlateDB, and translates its errors.

use std::sync::Arc;
use std::time::Duration;

use d_engine_core::{BackendOptions, Error, Result};
use slatedb::db_cache::moka::{MokaCache, MokaCacheOptions};
use slatedb::{CloseReason, Db, DbReader, ErrorKind, Settings};

use crate::client::Client;
use crate::guard::Guard;
use crate::health::{Failure, unavailable};
use crate::maintenance::{self, BLOCK_SIZE, NEVER, TABLE_BYTES, reader};
use crate::prefix::Prefix;

/// Dropping this is like a crash: it does not wait for the bucket, and loses the writes since the last flush.
pub(crate) struct Database {
    pub(crate) access: Access,
    guard: Arc<Guard>,
    client: Client,
}

#[derive(Clone)]
pub(crate) enum Access {
    Owner(Db),
    ReadOnly(Arc<DbReader>),
}

impl Database {
    pub(crate) fn create(prefix: Prefix, options: &BackendOptions) -> Result<Self> {
        let client = Client::new(options)?;
        Self::start(Guard::new(&client, prefix), client, options)
    }

    /// Checks that the store exists, because SlateDB would replace a missing one with an empty one.
    pub(crate) fn open(prefix: Prefix, options: &BackendOptions) -> Result<Self> {
        let client = Client::new(options)?;
        let mut guard = Guard::new(&client, prefix);
        if prefix.has_tombstone(&client)? {
            return Err(Error::invalid(format!("the store {prefix} has been discarded")));
        }
        let lister = guard.clone();
        let Some(newest) = client.run(async move { lister.newest_manifest().await.map_err(unavailable) })? else {
            return Err(prefix.missing());
        };
        guard.pinned = options.is_read_only.then_some(newest);
        Self::start(guard, client, options)
    }

    fn start(guard: Guard, client: Client, options: &BackendOptions) -> Result<Self> {
        let guard = Arc::new(guard);
        let opening = connect(guard.clone(), options.cache_bytes);
        let access = client.run(translated(guard.clone(), opening))?;
        if let Access::Owner(db) = &access {
            client.spawn(maintenance::compact_on_demand(db.clone(), guard.clone()));
            client.spawn(maintenance::collect_garbage(db.clone(), guard.clone(), client.is_local));
        }
        Ok(Self { access, guard, client })
    }

    /// A write that fails may be in SlateDB's queue, but then precedes every later one.
    pub(crate) fn write(&self, batch: slatedb::WriteBatch) -> Result<()> {
        let db = self.owner()?;
        self.run(async move { if batch.is_empty() { Ok(()) } else { db.write(batch).await.map(drop) } })
    }

    /// Like [`write`](Self::write), but an outage cannot make the outcome unknown. Flush first, so that this need not wait for room.
    pub(crate) fn write_with_known_outcome(&self, batch: slatedb::WriteBatch) -> Result<()> {
        let db = self.owner()?;
        self.client.run_to_end(translated(self.guard.clone(), async move { db.write(batch).await.map(drop) }))
    }

    pub(crate) fn flush(&self) -> Result<()> {
        let db = self.owner()?;
        self.run(async move { db.flush().await })?;
        // SlateDB sends no request if it has uploaded everything earlier.
        let guard = self.guard.clone();
        self.client.run(async move { guard.check_for_rollback().await.map_err(unavailable) })
    }

    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, slatedb::Error>> + Send + 'static,
    ) -> Result<T> {
        self.client.run(translated(self.guard.clone(), work))
    }

    fn owner(&self) -> Result<Db> {
        match &self.access {
            Access::Owner(db) => Ok(db.clone()),
            Access::ReadOnly(_) => Err(Error::unsupported("writing to a store that was opened read-only")),
        }
    }
}

async fn connect(guard: Arc<Guard>, cache_bytes: u64) -> Result<Access, slatedb::Error> {
    let path = guard.prefix.path();
    let cache = MokaCacheOptions { max_capacity: cache_bytes, ..MokaCacheOptions::default() };
    let cache = Arc::new(MokaCache::new_with_opts(cache));
    if guard.pinned.is_some() {
        return Ok(Access::ReadOnly(Arc::new(reader(guard).with_db_cache(cache, 0).build().await?)));
    }
    let settings = Settings {
        // The Raft log is the write-ahead log.
        wal_enabled: false,
        flush_interval: None,
        // This only tells an idle handle that it was fenced. A commit finds that out by itself.
        manifest_poll_interval: Duration::from_secs(60),
        manifest_update_timeout: NEVER,
        // Every put looks up its key. For a new key, a filter saves the request.
        min_filter_keys: 0,
        l0_sst_size_bytes: TABLE_BYTES,
        max_unflushed_bytes: 4 * TABLE_BYTES,
        l0_max_ssts: 32,
        l0_max_ssts_per_key: 32,
        compactor_options: None,
        garbage_collector_options: None,
        ..Settings::default()
    };
    let builder = Db::builder(path, guard).with_settings(settings).with_sst_block_size(BLOCK_SIZE);
    builder.with_db_cache(cache, 0).build().await.map(Access::Owner)
}

async fn translated<T>(guard: Arc<Guard>, work: impl Future<Output = Result<T, slatedb::Error>>) -> Result<T> {
    let error = match work.await {
        Ok(value) => return Ok(value),
        Err(error) => error,
    };
    let name = guard.prefix.to_string();
    let failure = match error.kind() {
        ErrorKind::Closed(CloseReason::Fenced) => Failure::Fenced(name),
        ErrorKind::Data => {
            // A table is also missing after a rollback, or if the owner has compacted it away below a read-only handle.
            guard.check_for_rollback().await.map_err(unavailable)?;
            if guard.pinned.is_none() || guard.pinned == guard.newest_manifest().await.map_err(unavailable)? {
                return Err(Error::corrupt(format!("{name}: {error}")));
            }
            Failure::Fenced(name)
        }
        // This includes `Unavailable`, which SlateDB returns once it has given up. The guard reports outages.
        _ => Failure::Other(format!("{name}: {error}")),
    };
    guard.health.fail(failure);
    Err(guard.health.check().expect_err("the store has just failed"))
}
