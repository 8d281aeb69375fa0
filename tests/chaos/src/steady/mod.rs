//! `--steady`: three nodes take writes as fast as they accept them, and no backlog may keep growing.
//!
//! A member restarts and another is replaced in the first third of the run, which is extended until both have caught up. The other two
//! thirds are compared with each other.

mod backlogs;
mod load;
mod members;
mod sampler;

use std::path::Path;
use std::time::{Duration, Instant};

use d_engine_net::Range;
use fastrand::Rng;
use tokio::time::sleep;

use crate::backup::Backup;
use crate::faults::{Cluster, RECOVERY_TIMEOUT};
use crate::network::Network;
use crate::nodes::Nodes;
use crate::report::Report;
use backlogs::{Backlog, Samples, Thirds};
use load::Load;
use sampler::Sampler;

const SETTINGS: [&str; 8] = [
    // The load leaves no CPU time, and an election would restart every TTL.
    "raft.election_timeout_min_ms=2000",
    "raft.election_timeout_max_ms=3000",
    "limits.request_timeout_ms=30000",
    // Each third of a run sees several snapshots, purges and checks, whatever the speed of the machine.
    "snapshot.interval_s=5",
    "storage.segment_bytes_max=1MiB",
    "repair.check_interval_ms=10000",
    "repair.scrub_interval_ms=10000",
    // A transfer lasts long enough for newer snapshots to be made meanwhile.
    "snapshot.transfer_bytes_per_s=8MiB",
];
const HISTORY: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub(crate) struct Steady {
    /// Writes keys with a TTL as fast as three nodes accept them, while a member restarts and another is replaced; no backlog may
    /// keep growing. With --backup, that includes the backup
    #[arg(id = "steady", long = "steady", conflicts_with_all = [
        "upgrade_from", "etcd", "app", "secure", "degraded", "sabotage", "damage", "only", "faults", "operations", "minutes", "nodes",
        "keep_members", "pause_ms", "trials", "memory_mib", "large",
    ])]
    pub(crate) is_selected: bool,
    /// How long --steady writes; longer if the members take more than a third of that to catch up
    #[arg(long, default_value_t = 180, value_parser = clap::value_parser!(u64).range(45..=86_400), requires = "steady")]
    pub(crate) seconds: u64,
    /// After the replacement, makes both followers apply entries more slowly than the leader. Requires Linux, and an engine other than file
    #[arg(long, requires = "steady")]
    pub(crate) slow_followers: bool,
}

impl Steady {
    pub(crate) async fn run(
        &self,
        program: &Path,
        engine: Option<&str>,
        has_backup: bool,
        directory: &Path,
        report: &mut Report,
    ) -> Result<(), String> {
        let mut network = Network::new();
        let mut nodes = Nodes::new(3, program, directory, Some(&mut network)).await?;
        nodes.replace_settings(&SETTINGS);
        nodes.engine = engine.map(str::to_owned);
        let backup = has_backup.then(|| Backup::new(program, directory, report.seed, &mut nodes));
        let mut cluster = Cluster::new(nodes, network)?;
        cluster.start_all()?;
        cluster.until_served().await?;
        let load = Load::new(&cluster.nodes.addresses())?;
        load.prepare(HISTORY).await?;

        let duration = Duration::from_secs(self.seconds);
        let sampler = Sampler::new(&cluster, &load);
        let mut rng = Rng::with_seed(report.seed);
        let script = async {
            let restarted = members::restart(&mut cluster, &mut rng, duration / 12).await?;
            let replacement = members::replace(&mut cluster, restarted, &sampler).await?;
            if self.slow_followers {
                members::slow_followers(&cluster).await?;
            }
            let thirds = Thirds::new(duration, sampler.elapsed());
            while sampler.elapsed() < thirds.last.end {
                cluster.nodes.check()?;
                sleep(Duration::from_secs(1)).await;
            }
            Ok((replacement, thirds))
        };
        let ended: Result<_, String> = tokio::select! {
            ended = script => ended,
            why = load.run() => Err(why),
            () = sampler.run() => unreachable!("it never ends"),
        };
        report.violations.extend(cluster.nodes.panics());
        let (replacement, thirds) = ended?;

        let samples = sampler.into_samples();
        describe(&samples, &load, &thirds, report);
        report.violations.extend(samples.growing(&thirds, has_backup));
        report.violations.extend(samples.late_or_missing(&thirds));
        replacement.judge(&cluster, &samples, report).await;
        report.resident.push(cluster.nodes.resident_max);
        if report.violations.is_empty() {
            check_end(&mut cluster, backup.as_ref(), report).await?;
        }
        Ok(())
    }
}

/// Reports the figures of the last two thirds, in which no fault delays an expiry.
fn describe(samples: &Samples, load: &Load, thirds: &Thirds, report: &mut Report) {
    eprint!("{}", samples.table(thirds));
    let steady = thirds.steady();
    report.keys = load.ttl_keys.get();
    report.events = load.events.get();
    report.compacted = load.compacted_watches.get();
    report.count("TTL keys per second", samples.ttl_keys_per_s(&steady) as u64);
    report.count("oldest overdue key in ms", samples.max(Backlog::OverdueKeys, &steady));
    report.count("latest dead lock in ms", samples.lock_late_ms(&steady));
    report.count("dead locks released", load.released_locks.get());
    report.count("large deletions", load.deletions.get());
}

/// Once the writes have ended, every key with a TTL must expire, and the replicas and the backup must be complete.
async fn check_end(cluster: &mut Cluster, backup: Option<&Backup>, report: &mut Report) -> Result<(), String> {
    let started = Instant::now();
    let any_key = || Range::prefix(load::TTL_PREFIX).limit(1);
    while !cluster.client.range(any_key()).await.is_ok_and(|page| page.records.is_empty()) {
        cluster.keep_waiting(started, RECOVERY_TIMEOUT, "the expiry of the last keys").await?;
    }
    let index = cluster.until_checked().await?;
    if let Some(backup) = backup {
        let stretches = backup.until_uploaded(index).await?;
        report.count("gaps in the backup", stretches.len() as u64 - 1);
    }
    cluster.nodes.check_logs()?;
    report.violations.extend(cluster.nodes.panics());
    report.rounds = 1;
    Ok(())
}
