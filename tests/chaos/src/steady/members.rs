//! The restart and the replacement of a steady run, and what it costs the replaced member to catch up.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::time::sleep;

use super::backlogs::Samples;
use super::sampler::Sampler;
use crate::faults::{Cluster, RECOVERY_TIMEOUT};
use crate::network::Id;
use crate::report::Report;

/// The most that a replaced member may be sent, in percent of its snapshot and the log after it.
const SENT_PERCENT_MAX: u64 = 120;

/// A member that has been replaced, and has caught up.
pub(super) struct Replacement {
    node: Id,
    /// The terms before the replacement, and when the member had caught up.
    first_term: u64,
    last_term: u64,
    /// The snapshots that its predecessor had installed.
    earlier_installs: usize,
    /// The snapshots that it had installed when it had caught up.
    installs: usize,
    sent_bytes: u64,
    caught_up_at: Duration,
}

/// Kills a random node after `pause`, starts it after another, and waits until it has caught up.
pub(super) async fn restart(cluster: &mut Cluster, rng: &mut Rng, pause: Duration) -> Result<Id, String> {
    let node = rng.choice(cluster.nodes.ids()).expect("there are three nodes");
    sleep(pause).await;
    cluster.nodes.processes.kill(node)?;
    sleep(pause).await;
    cluster.until_caught_up().await?;
    Ok(node)
}

/// Replaces a follower other than `restarted` with an empty node, once that cannot catch up from the log alone.
pub(super) async fn replace(
    cluster: &mut Cluster,
    restarted: Id,
    sampler: &Sampler<'_>,
) -> Result<Replacement, String> {
    let started = Instant::now();
    let mut commit = None;
    let leader = loop {
        // The log after the snapshot is measured at the other members, so it must not overlap the catch-up after the restart.
        if let Some((_, leader)) = cluster.leader().await
            && leader.snapshot > Some(*commit.get_or_insert(leader.commit))
            && leader.purged > 0
        {
            break leader;
        }
        cluster.keep_waiting(started, RECOVERY_TIMEOUT, "a snapshot and a purge on the leader").await?;
    };
    let node = cluster.nodes.ids().into_iter().find(|id| ![restarted, leader.node].contains(id));
    let node = node.expect("there are three nodes");
    cluster.wipe(node)?;
    let traffic = cluster.network.traffic();
    let before = traffic.received_by(node);
    let earlier_installs = cluster.nodes.installs(node);
    cluster.replace_empty(node).await?;
    cluster.until_caught_up().await?;
    let sent_bytes = traffic.received_by(node) - before;
    let caught_up_at = sampler.elapsed();
    let installs = cluster.nodes.installs(node) - earlier_installs;
    let last_term = highest_term(cluster).await.max(leader.term);
    Ok(Replacement { node, first_term: leader.term, last_term, earlier_installs, installs, sent_bytes, caught_up_at })
}

/// Lowers the priority of the followers' apply threads. All nodes then share one CPU, so that this has an effect on any machine.
pub(super) async fn slow_followers(cluster: &Cluster) -> Result<(), String> {
    let (leader, _) = cluster.leader().await.ok_or("there is no leader")?;
    let status = fs::read_to_string("/proc/self/status").map_err(|error| error.to_string())?;
    let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap_or_default();
    let cpu = allowed.trim().split([',', '-']).next().unwrap_or_default();
    for (node, pid) in cluster.nodes.processes.pids() {
        let mut script = format!("taskset --all-tasks --pid --cpu-list {cpu} {pid}");
        if node != leader {
            script += &format!(" && renice -n 12 -p $(grep -l appl /proc/{pid}/task/*/comm | cut -d / -f 5)");
        }
        let output = Command::new("sh").args(["-c", &script]).output().map_err(|error| error.to_string())?;
        if !output.status.success() {
            return Err(format!("cannot slow node {node} down: {}", String::from_utf8_lossy(&output.stderr)));
        }
    }
    Ok(())
}

impl Replacement {
    /// Counts the transfers of the whole run. The replaced member must have needed one, unless another leader had to start over.
    pub(super) async fn judge(&self, cluster: &Cluster, samples: &Samples, report: &mut Report) {
        let Self { node, .. } = *self;
        let ids = cluster.nodes.ids();
        let read = |id: &Id| {
            String::from_utf8_lossy(&fs::read(cluster.nodes.processes.log(*id)).unwrap_or_default()).into_owned()
        };
        let logs: String = ids.iter().map(read).collect();
        let transfers: Vec<&str> =
            logs.lines().filter(|line| line.contains("sending a snapshot") && line.contains(" total=")).collect();
        let installs = cluster.nodes.installs(node) - self.earlier_installs;
        report.count_fault("kill".to_owned(), true);
        report.count_fault("replace".to_owned(), true);
        report.count("transfers begun or resumed", transfers.len() as u64);
        report.count("snapshots installed", ids.iter().map(|id| cluster.nodes.installs(*id) as u64).sum());
        report.count("snapshots of the replaced member", installs as u64);
        report.count("replaced member caught up after s", self.caught_up_at.as_secs());

        let own_log = read(&node);
        let mut installed = own_log.lines().filter(|line| line.contains("snapshot is installed"));
        let index = installed.nth(self.earlier_installs).and_then(|line| field(line, "index"));
        let transfer = transfers.iter().find(|line| field(line, "to") == Some(node) && field(line, "index") == index);
        let Some((index, snapshot_bytes)) = index.zip(transfer.and_then(|line| field(line, "total"))) else {
            return report.violations.push(format!("the logs show no snapshot for the replaced node {node}"));
        };
        let needed_bytes = snapshot_bytes + samples.log_bytes(index, self.caught_up_at, node);
        let percent = self.sent_bytes * 100 / needed_bytes;
        report.count("sent to it in percent of its need", percent);
        let elections = highest_term(cluster).await.max(self.last_term) - self.first_term;
        report.count("elections after the restart", elections);
        // A later election excuses only later snapshots.
        let installs = if elections == 0 { installs } else { self.installs };
        if self.last_term == self.first_term && (installs > 1 || percent > SENT_PERCENT_MAX) {
            report.violations.push(format!(
                "the replaced node {node} installed {installs} snapshots, and was sent {} bytes for a snapshot and log of {needed_bytes}",
                self.sent_bytes
            ));
        }
    }
}

async fn highest_term(cluster: &Cluster) -> u64 {
    cluster.statuses().await.into_iter().filter_map(|(_, status)| Some(status.ok()?.term)).max().unwrap_or(0)
}

/// The number after ` name=` in a line of a node's log.
fn field(line: &str, name: &str) -> Option<u64> {
    line.split_once(&format!(" {name}="))?.1.split(' ').next()?.parse().ok()
}
