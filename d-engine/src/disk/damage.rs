//! Purges damaged log entries while the node keeps running.
//!
//! An applied entry is needed only to restart from an older state and to bring followers up to date. A snapshot that covers the entry
//! does both, so purging the entry loses nothing that this node has acknowledged.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use d_engine_core::{Error, LogId, Remedy};
use d_engine_raft::{Input, Rejection};

use crate::damage::{Damage, Method, REREAD_INTERVAL};
use crate::event_loop::{EventLoop, NotAccepted, Refusal};
use crate::snapshots::store::SnapshotStore;
use crate::transport::snapshots::on_store;
use crate::util::threads::spawn_blocking;
use crate::view::View;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REREAD_BYTES: usize = 1 << 20;
const STOPPED: &str = "the node has stopped";

pub(crate) struct Purger {
    pub(crate) events: Arc<EventLoop>,
    pub(crate) view: Arc<View>,
    pub(crate) snapshots: Arc<SnapshotStore>,
}

impl Purger {
    /// Handles the damage that a read of `range` has found, unless a later read succeeds. If the node cannot purge the entries, it stops for a repair.
    pub(crate) async fn purge_or_fail(self, range: RangeInclusive<u64>, error: Error) {
        // A leader repeats its read with every heartbeat, so other damage is found again later.
        let Ok(_purging) = self.view.log.purging.try_lock() else { return };
        tokio::time::sleep(REREAD_INTERVAL).await;
        if !self.is_damaged(range.clone()).await {
            return;
        }
        let known = match &error {
            Error::Corrupt { indexes, .. } => indexes.as_ref().map(|indexes| *indexes.end()),
            _ => None,
        };
        // If the store does not say which entry is damaged, each failed read advances the purge.
        if let Err(why) = self.run(known.unwrap_or(*range.start()), &error).await
            && self.events.takes_calls()
        {
            tracing::error!(node = self.view.node(), %error, why, "cannot purge the damaged log entries");
            let (events, damage) = (Arc::clone(&self.events), Damage::Log { through: known.unwrap_or(*range.end()) });
            let _ = spawn_blocking(move || events.report_damage(damage, format!("reading the log: {error}"))).await;
        }
    }

    /// Reads `range` again.
    async fn is_damaged(&self, mut range: RangeInclusive<u64>) -> bool {
        while !range.is_empty() {
            match self.view.log.read(range.clone(), REREAD_BYTES).await {
                Some(Ok(entries)) => range = entries.last().map_or(*range.end(), |last| last.index) + 1..=*range.end(),
                read => return matches!(read, Some(Err(Error::Corrupt { .. }))),
            }
        }
        false
    }

    /// Purges the log through at least entry `last`, and waits until the purge is durable.
    ///
    /// # Errors
    /// Returns the reason if no snapshot of this node can cover the entry.
    pub(crate) async fn purge(&self, last: u64, error: &Error) -> Result<(), String> {
        let _purging = self.view.log.purging.lock().await;
        self.run(last, error).await
    }

    async fn run(&self, last: u64, error: &Error) -> Result<(), String> {
        let is_purged = || self.view.log.purged().map(|purged| purged >= last).ok_or(STOPPED);
        if is_purged()? {
            return Ok(());
        }
        // The file log recommends replacing the member, which the purge makes unnecessary.
        let found = Remedy::strip(&error.to_string()).to_owned();
        let node = self.view.node();
        tracing::warn!(node, error = found, "found damaged log entries; replacing them with a snapshot");
        let snapshot = self.snapshot_through(last).await?;
        while !is_purged()? {
            // Repeated, because the core ignores it until the state machine has applied the entry.
            self.events.report(Input::PurgeDamaged { last, snapshot });
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        tracing::warn!(node, last, "purged the damaged log entries; no data was lost, but check the disk");
        self.view
            .events
            .note(format!("node {node} found {found}. A snapshot has replaced those entries; check the disk"));
        let events = Arc::clone(&self.events);
        let _ = spawn_blocking(move || events.journal().record(Method::Purge, found)).await;
        Ok(())
    }

    /// Returns an intact snapshot that covers entry `last`, taking a new one if necessary.
    async fn snapshot_through(&self, last: u64) -> Result<LogId, String> {
        if let Some(newest) = self.snapshots.newest().map(|record| record.at()).filter(|at| at.index >= last)
            && on_store(&self.snapshots, SnapshotStore::check_newest).await?
        {
            return Ok(newest);
        }
        let taken = loop {
            match self.events.snapshot() {
                Ok(taken) => break taken.await,
                Err(NotAccepted::Busy) => tokio::time::sleep(POLL_INTERVAL).await,
                Err(NotAccepted::Closed) => return Err(STOPPED.into()),
            }
        };
        match taken {
            Ok(at) if at.index >= last => Ok(at),
            Ok(at) => Err(format!("a snapshot can cover only the entries up to {}, not entry {last}", at.index)),
            Err(Refusal::Rejected(Rejection::Unavailable { why }) | Refusal::Unknown(why)) => Err(why),
            Err(_) => Err(STOPPED.into()),
        }
    }
}
