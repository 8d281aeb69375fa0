//! A follower's backup task: finds out how far the backup has come, so that the log can be purged, and checks that it sees what the leader
//! has uploaded.

use std::convert::Infallible;

use tokio::time::{Instant, sleep};

use crate::BackupError;
use crate::member::{Job, Member, SLOW};

/// A follower with nothing to wait for checks the store after this many upload intervals.
const IDLE: u32 = 120;

impl Member<'_> {
    pub(crate) async fn follow(&self) -> Infallible {
        let intervals = |count| self.options.interval.saturating_mul(count);
        // A network file system caches listings, so the leader's report is compared only with a much later one.
        let (mut expected, mut reported, mut asked) = (None, None, None::<Instant>);
        loop {
            let cluster = self.node.status().cluster;
            if cluster == 0 || self.node.is_leader() {
                sleep(self.options.interval).await;
                continue;
            }
            self.step_down();
            if asked.is_none_or(|at| at.elapsed() >= intervals(SLOW)) {
                expected = std::mem::replace(&mut reported, self.uploaded_by_leader().await);
                asked = Some(Instant::now());
            }
            let found = self.find_end(cluster, expected).await;
            let (has_base, is_well, listed) =
                (!matches!(found, Ok(None)), matches!(found, Ok(Some(_))), Instant::now());
            if !self.node.is_leader() {
                self.note(Job::Log, found.map(drop));
            }
            sleep(intervals(if has_base { SLOW } else { 1 })).await;
            while is_well
                && listed.elapsed() < intervals(IDLE)
                && self.state().stored >= Some(self.node.status().applied)
            {
                sleep(self.options.interval).await;
            }
        }
    }

    /// Returns the leader, and the last entry that it has stored.
    async fn uploaded_by_leader(&self) -> Option<(u64, u64)> {
        let view = self.node.cluster_view().await;
        let leader = view.leader()?.node;
        let report = view.nodes.iter().flat_map(|node| &node.report).find(|report| report.status.node == leader)?;
        Some((leader, report.backup.as_ref()?.index))
    }

    async fn find_end(&self, cluster: u128, expected: Option<(u64, u64)>) -> Result<Option<u64>, BackupError> {
        let known = self.state().stored.unwrap_or(0);
        let chain = self.survey(cluster, known).await?;
        let end = chain.end(known);
        if let Some(end) = end {
            self.claim(cluster).await?;
            if !self.node.is_leader() {
                self.note_stored(end, chain.time_of(end));
            }
        }
        let found = end.unwrap_or(0);
        match expected.filter(|(_, uploaded)| *uploaded > found) {
            Some((leader, uploaded)) => {
                Err(BackupError::NotShared { url: self.bucket.url().to_owned(), leader, uploaded, found })
            }
            None => Ok(end),
        }
    }
}
