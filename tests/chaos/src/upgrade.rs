//! A rolling upgrade from a released version: node by node, then back in the same way, and forward again.
//!
//! Each round restarts nodes under load, one at a time. Then a node of each version leads once: an empty replica of the other version
//! takes its state from it, and it is killed.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use d_engine_net::Operation;
use tokio::time::sleep;

use crate::faults::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT, STOP_TIMEOUT};
use crate::network::Id;
use crate::nodes::has_local_snapshot;
use crate::report::Report;
use crate::schedule::{Fault, Kind, Target};

const PAUSE_MS: u64 = 400;
/// How long revisions are kept.
const HISTORY: Duration = Duration::from_secs(10);

pub(crate) struct Upgrade {
    released: PathBuf,
    todays: PathBuf,
    /// The nodes that run today's version, in each round that is left.
    rounds: Vec<BTreeSet<Id>>,
}

impl Upgrade {
    /// At first every node runs the released version.
    pub(crate) fn new(released: PathBuf, todays: PathBuf, cluster: &mut Cluster) -> Self {
        let ids = cluster.nodes.ids();
        ids.iter().for_each(|id| cluster.nodes.set_program(*id, &released));
        cluster.nodes.need_snapshots();
        Self { released, todays, rounds: rounds(&ids) }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.rounds.is_empty()
    }

    /// The number of nodes that run the released version.
    pub(crate) fn released_nodes(&self, cluster: &Cluster) -> usize {
        cluster.nodes.ids().into_iter().filter(|id| cluster.nodes.program(*id) == self.released).count()
    }

    /// Changes the nodes of the next round, and lets both versions lead.
    pub(crate) async fn round(&mut self, cluster: &mut Cluster, report: &mut Report) -> Result<(), String> {
        let upgraded = self.rounds.remove(0);
        for id in cluster.nodes.ids() {
            let program = if upgraded.contains(&id) { &self.todays } else { &self.released };
            if cluster.nodes.program(id) != program {
                let kind = if upgraded.contains(&id) { "upgrade" } else { "downgrade" };
                if !upgraded.contains(&id) {
                    cluster.take_local_snapshot(id, report).await?;
                }
                cluster.nodes.set_program(id, program);
                cluster.restart(id).await.map_err(|why| format!("{kind} of node {id}: {why}"))?;
                report.count_fault(kind.to_owned(), true);
            }
        }
        let (new, old): (Vec<Id>, Vec<Id>) = cluster.nodes.ids().into_iter().partition(|id| upgraded.contains(id));
        if !new.is_empty() && !old.is_empty() {
            cluster.keep_history().await?;
        }
        for (leaders, others) in [(&new, &old), (&old, &new)] {
            let Some(leader) = leaders.first() else { continue };
            let replica = others.last().or(leaders.last()).unwrap_or(leader);
            cluster.lead(*leader).await?;
            cluster.take_local_snapshot(*leader, report).await?;
            for (kind, node) in [(Kind::Replace, replica), (Kind::Kill, leader)] {
                let fault = Fault { kind, target: Target::Node(*node), lasts_ms: PAUSE_MS, rest_ms: PAUSE_MS };
                let done = cluster.inject(&fault).await.map_err(|why| format!("{fault}: {why}"))?;
                report.count_fault(kind.name(), done);
            }
        }
        Ok(())
    }
}

/// One node more in each round, then one less in each round, then all.
fn rounds(ids: &[Id]) -> Vec<BTreeSet<Id>> {
    let forward = (0..=ids.len()).map(|count| &ids[..count]);
    let back = (1..=ids.len()).map(|count| &ids[count..]);
    forward.chain(back).chain([ids]).map(|upgraded| upgraded.iter().copied().collect()).collect()
}

impl Cluster {
    /// Stops a node as its operator does, and starts its program in the same directory.
    pub(crate) async fn restart(&mut self, node: Id) -> Result<(), String> {
        self.until_caught_up().await?;
        self.nodes.processes.stop(node, STOP_TIMEOUT).await?;
        self.nodes.start(node, false, &self.network)?;
        self.until_caught_up().await
    }

    /// With `snapshot.checkpoints`, waits until the node's newest snapshot is one that it cannot send.
    async fn take_local_snapshot(&mut self, node: Id, report: &mut Report) -> Result<(), String> {
        if !self.nodes.sets_checkpoints() {
            return Ok(());
        }
        let started = Instant::now();
        while !has_local_snapshot(&self.nodes.processes.data(node)) {
            // After a failure, the next pass asks again.
            let _ = self.client.make_snapshot_of(self.nodes.address(node)).await;
            self.keep_waiting(started, RECOVERY_TIMEOUT, "a local snapshot").await?;
        }
        report.count("local snapshots before a transfer or a downgrade", 1);
        Ok(())
    }

    /// Turns history on, so that the versions pass it to each other in snapshots.
    async fn keep_history(&self) -> Result<(), String> {
        let kept = self.client.keep_history(Some(HISTORY)).await;
        kept.map(drop).map_err(|error| format!("history cannot be turned on: {error}"))
    }

    /// Transfers leadership to a node until it leads.
    pub(crate) async fn lead(&mut self, node: Id) -> Result<(), String> {
        self.until_caught_up().await?;
        let started = Instant::now();
        while self.leader().await.is_none_or(|(leader, _)| leader != node) {
            // Refused while another change is under way.
            let _ = self.client.operate(Operation::Transfer { to: node }).await;
            if started.elapsed() > RECOVERY_TIMEOUT {
                return Err(format!("node {node} does not lead within {} s", RECOVERY_TIMEOUT.as_secs()));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_upgraded_one_by_one_and_all_of_them_go_back() {
        let rounds: Vec<Vec<Id>> = rounds(&[1, 2, 3]).into_iter().map(|round| round.into_iter().collect()).collect();
        assert_eq!(rounds, [vec![], vec![1], vec![1, 2], vec![1, 2, 3], vec![2, 3], vec![3], vec![], vec![1, 2, 3]]);
    }
}
