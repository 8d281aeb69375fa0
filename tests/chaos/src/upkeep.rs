//! Waits for what a cluster does without being asked: consistency checks, scrubs, repairs, and moving leadership to a preferred
//! voter.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use d_engine_net::NodeStatus;
use tokio::time::sleep;

use crate::faults::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::network::Id;
use crate::node_logs::Event;
use crate::report::Report;

/// The longest time for which a leader passes over a preferred voter that has failed repeatedly.
const PRIORITY_BACKOFF_MAX: Duration = Duration::from_secs(600);

impl Cluster {
    /// Waits until a check that begins after this call has found all replicas equal. Returns its index.
    pub(crate) async fn until_checked(&mut self) -> Result<u64, String> {
        let (started, mut last) = (Instant::now(), None);
        let position = self.nodes.read_logs();
        loop {
            if last.is_none() {
                last = self.leader().await.map(|(_, leader)| leader.last);
            }
            self.nodes.read_logs();
            for line in self.nodes.logs.since(position) {
                if let Event::Passed { index, is_complete: true } = line.event
                    && last.is_some_and(|last| index > last)
                {
                    return Ok(index);
                }
            }
            self.keep_waiting(started, RECOVERY_TIMEOUT, "a check that finds all replicas equal").await?;
        }
    }

    /// Waits until a damaged node has scrubbed its files and has nothing left to repair: all nodes vote, and their states are equal.
    /// Returns the index of the check that showed this.
    pub(crate) async fn until_healed(&mut self, node: Id) -> Result<u64, String> {
        let (started, mut scrubs) = (Instant::now(), Vec::new());
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        // The first scrub may have begun before the damage.
        while scrubs.len() < 2 || !self.all_vote().await {
            let scrub = self.client.report_of(self.nodes.address(node)).await.ok().and_then(|report| report.scrub);
            match scrub.filter(|scrub| scrub.damage.is_none() && u128::from(scrub.at_ms) > now_ms) {
                Some(scrub) if !scrubs.contains(&scrub.at_ms) => scrubs.push(scrub.at_ms),
                Some(_) => {}
                None => scrubs.clear(),
            }
            self.keep_waiting(started, RECOVERY_TIMEOUT, "a clean scrub and the vote of every node").await?;
        }
        let index = self.until_checked().await?;
        while !self.all_vote().await {
            self.keep_waiting(started, RECOVERY_TIMEOUT, "the vote of every node").await?;
        }
        Ok(index)
    }

    /// Whether every node works, and knows all nodes as voters under their current incarnations.
    async fn all_vote(&self) -> bool {
        let statuses: Option<Vec<NodeStatus>> =
            self.statuses().await.into_iter().map(|(_, status)| status.ok()).collect();
        let Some(statuses) = statuses else { return false };
        let is_voter = |node: &NodeStatus, according_to: &NodeStatus| {
            let member = according_to.members.iter().find(|member| member.node == node.node);
            member.is_some_and(|member| member.kind == "voter" && member.incarnation == node.incarnation)
        };
        statuses.iter().all(|one| one.failure.is_none() && statuses.iter().all(|other| is_voter(one, other)))
    }

    /// Waits until a voter of the highest priority leads.
    pub(crate) async fn until_preferred_leads(&mut self, report: &mut Report) -> Result<(), String> {
        let (started, priorities) = (Instant::now(), self.nodes.priorities.clone());
        let what = format!("a leader of the highest priority, with the priorities {priorities:?}");
        while self.leader().await.is_none_or(|(leader, _)| priorities.get(&leader) < priorities.values().max()) {
            self.keep_waiting(started, PRIORITY_BACKOFF_MAX + RECOVERY_TIMEOUT, &what).await?;
        }
        report.count("seconds until a preferred leader", started.elapsed().as_secs());
        Ok(())
    }

    /// Sleeps between two polls. Fails if a node has exited, or if `limit` has passed since `started`.
    pub(crate) async fn keep_waiting(&mut self, started: Instant, limit: Duration, what: &str) -> Result<(), String> {
        self.nodes.check()?;
        if started.elapsed() > limit {
            return Err(format!("waited {} s in vain for {what}: {:?}", limit.as_secs(), self.statuses().await));
        }
        sleep(POLL_INTERVAL * 2).await;
        Ok(())
    }
}
