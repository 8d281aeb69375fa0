//! Makes a new member receive a snapshot if it must not replay the log onto its own [initial state](crate::apply::initial_state).

use std::time::Duration;

use d_engine_api::{ClientError, DigestReport, Reason, Result};
use d_engine_core::{KEY_VALUE_MACHINE, StateDigest};
use d_engine_raft::{Input, NodeId};
use tokio::time::{Instant, sleep, timeout_at};

use crate::apply::initial_state::{MARK_INDEX, Outline};
use crate::node_core::NodeCore;

/// The interval between two checks of the purge.
const PURGE_POLL: Duration = Duration::from_millis(5);

impl NodeCore {
    /// On the leader, purges the start of the log unless `node`, which has `reported` its digest, has the log's initial state.
    pub(super) async fn prepare_log_for(&self, node: NodeId, reported: Option<DigestReport>) -> Result<()> {
        let Some(first) = self.first_state().await? else { return Ok(()) };
        let theirs = reported.filter(|report| report.index == 0);
        let theirs = theirs.and_then(|report| Some(StateDigest { scheme: report.scheme, sha256: report.sha256? }));
        match theirs {
            Some(theirs) if theirs == first.summary() => Ok(()),
            Some(_) => self.purge_first_entry().await.map_err(|cause| {
                let why = format!(
                    "node {node} has another initial state than the one that the cluster began with, so it needs a \
                     snapshot ({cause}). Retry after a write, or give it the same initial state. To start a cluster from \
                     an existing database, use the `adopt` command (recovery::adopt)"
                );
                Reason::Unsupported { why }.into()
            }),
            // A member without a digest reports nothing. It may well have the same rows, so it is added in any case.
            None => {
                if first.len > 0
                    && let Err(error) = self.purge_first_entry().await
                {
                    tracing::warn!(node, %error, "the new member replays the log, so it must have the cluster's initial state");
                }
                Ok(())
            }
        }
    }

    /// The state that the log began with, if the log describes it and a new member would replay all of it.
    async fn first_state(&self) -> Result<Option<Outline>> {
        if self.names.state_machine == KEY_VALUE_MACHINE || self.view.status().purged.index > 0 {
            return Ok(None);
        }
        if self.applied() < MARK_INDEX {
            self.confirm_read(false).await?;
        }
        // If the entry cannot be read here, the new member still compares its state with it.
        let entries = self.view.log.read(MARK_INDEX..=MARK_INDEX, 1).await.and_then(|read| read.ok());
        Ok(entries.and_then(|entries| Outline::in_mark(entries.first()?)))
    }

    async fn purge_first_entry(&self) -> Result<()> {
        let until = d_engine_api::half_way_to(self.deadline());
        let snapshot = match self.snapshots.newest() {
            Some(record) => record.at(),
            None => timeout_at(until, self.take_snapshot())
                .await
                .map_err(|_| ClientError::unavailable("the snapshot is still being written"))??,
        };
        while self.view.status().purged.index == 0 {
            if Instant::now() >= until {
                return Err(ClientError::unavailable("a backup or a reader holds the start of the log"));
            }
            self.events.report(Input::Purge { last: 1, snapshot });
            sleep(PURGE_POLL).await;
        }
        Ok(())
    }
}
