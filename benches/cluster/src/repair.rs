//! The cost of recovery: how long an emptied or killed replica is out of service, and how much a consistency check slows down writes.

mod rolling;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use d_engine::NodeStatus;
use d_engine_harness::processes::log_tails;
use three_nodes::Result;
use tokio::process::Command;

use crate::processes::{Binary, Processes};
use crate::report::{self, Row, at_most, stated};
use crate::restart;
use crate::writes::{self, Rates};

const VALUE_BYTES: usize = 1024;
const AUTOMATIC: &[&str] = &["repair.automatic=true"];
/// Nothing runs in the background except the checks and snapshots that the benchmark requests.
pub(crate) const QUIET: &[&str] = &[
    "repair.check_interval_ms=0",
    "repair.scrub_interval_ms=0",
    "snapshot.entries=1000000000",
    "snapshot.bytes=1099511627776",
];
/// A check of this much state outlasts a round, at the default rate of 32 MiB/s.
const CHECKED_MIB: u64 = 96;
const ROUND: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// An emptied replica of a cluster with 1 MiB rejoins
    Small,
    /// The same with --state-mib
    Large,
    /// Writes with and without a consistency check, in alternating rounds
    Check,
    /// Each node is killed and restarted
    Restart,
    /// Nodes are restarted in turn under load, each across a snapshot
    Rolling,
}

#[derive(Debug, Args)]
pub(crate) struct Repair {
    /// Keeps the nodes' data below this directory; its disk is measured
    #[arg(long)]
    dir: PathBuf,
    #[command(flatten)]
    binary: Binary,
    /// Measures only these parts
    #[arg(long, value_enum, value_delimiter = ',')]
    #[arg(default_values_t = [Part::Small, Part::Large, Part::Check, Part::Restart, Part::Rolling])]
    only: Vec<Part>,
    /// MiB of state in the large cluster
    #[arg(long, default_value_t = 1024)]
    state_mib: u64,
    /// Rounds with a check, and as many without
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Keys of a restarted node
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Entries that a restarted node replays
    #[arg(long, default_value_t = 200_000)]
    entries: u64,
    /// Restarts in the rolling restart
    #[arg(long, default_value_t = 20)]
    restarts: usize,
    /// MiB of state in the rolling restart
    #[arg(long, default_value_t = 256)]
    rolling_mib: u64,
}

impl Repair {
    pub(crate) async fn measure(&self) -> Result<()> {
        let program = self.binary.path()?;
        for part in &self.only {
            let dir = tempfile::tempdir_in(&self.dir)?;
            let measured = match part {
                Part::Small => rejoin(&program, dir.path(), 1, 30.0).await,
                Part::Large => rejoin(&program, dir.path(), self.state_mib, 60.0).await,
                Part::Check => self.check(&program, dir.path()).await,
                Part::Restart => restart::in_cluster(&program, dir.path(), self.keys, self.entries).await,
                Part::Rolling => rolling::measure(self, &program, dir.path()).await,
            };
            let measured = measured.map_err(|why| format!("{why}{}", log_tails(dir.path())).into());
            report::print(&cluster_bench::name(part), measured);
        }
        Ok(())
    }

    async fn check(&self, program: &Path, dir: &Path) -> Result<Vec<Row>> {
        let cluster = filled(program, dir, CHECKED_MIB, QUIET).await?;
        let (mut normal, mut checking) = (Rates::default(), Rates::default());
        Rates::default().add_round(&cluster.client, ROUND).await?;
        for _ in 0..self.rounds {
            normal.add_round(&cluster.client, ROUND).await?;
            let mut verify = Command::new(program);
            verify.args(["verify", "--timeout", "120", "--endpoints", &cluster.nodes.addresses().join(",")]);
            let mut verify = verify.stdout(Stdio::null()).kill_on_drop(true).spawn()?;
            checking.add_round(&cluster.client, ROUND).await?;
            if let Some(status) = verify.try_wait()? {
                return Err(format!("`d-engine verify` exited before the end of the round: {status}").into());
            }
            if !verify.wait().await?.success() {
                return Err("`d-engine verify` did not find the replicas equal".into());
            }
        }
        let mut rows = vec![stated("puts/s without a check", normal.median())];
        rows.extend(checking.compared("puts/s during a check", &normal));
        Ok(rows)
    }
}

/// Empties the directory of a follower and restarts it with unchanged flags. All limits have their defaults.
async fn rejoin(program: &Path, dir: &Path, state_mib: u64, seconds_max: f64) -> Result<Vec<Row>> {
    let mut cluster = filled(program, dir, state_mib, AUTOMATIC).await?;
    let node = cluster.follower().await?;
    let before = cluster.status(node).await?;
    cluster.nodes.wipe(node)?;
    let started = Instant::now();
    cluster.start_node(node, AUTOMATIC)?;
    let votes = |status: &NodeStatus| {
        let member = status.members.iter().find(|member| member.node == node);
        member.is_some_and(|member| member.kind == "voter" && member.incarnation == status.incarnation)
            && status.incarnation != before.incarnation
            && status.applied >= before.applied
    };
    cluster.wait_until(node, "votes again", votes).await?;
    let what = format!("seconds until an emptied replica with {state_mib} MiB votes again and has applied everything");
    Ok(vec![at_most(&what, started.elapsed().as_secs_f64(), seconds_max)])
}

/// Three nodes that have all applied this much state.
async fn filled(program: &Path, dir: &Path, state_mib: u64, settings: &[&str]) -> Result<Processes> {
    let cluster = Processes::start(program, dir, 3, settings).await?;
    writes::fill(&cluster.client, (state_mib << 20) / VALUE_BYTES as u64, VALUE_BYTES).await?;
    let last = cluster.client.get("filled").await?.index;
    for id in cluster.nodes.ids() {
        cluster.wait_until(id, "has applied the fill", |status| status.applied >= last).await?;
    }
    Ok(cluster)
}
