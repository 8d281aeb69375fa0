//! What recovery and operation cost a cluster under load: a node that rejoins, a restart, a follower that lags, a transfer of
//! leadership. Three processes of `d-engine serve` on loopback and one disk; the load is in this process.

mod behind;
mod logs;
mod rejoin;
mod restart;
mod transfer;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use d_engine_harness::load::Load;
use three_nodes::Result;

use crate::processes::Binary;
use crate::report::{self, Row};

/// Callers that find the peak.
const CLIENTS: usize = 100;
/// Callers of an open loop: enough that no call waits for one.
const OPEN_CLIENTS: usize = 2000;
/// No snapshots except those that the benchmark asks for, so that the log keeps every entry.
const NO_SNAPSHOTS: &[&str] = &["snapshot.entries=1000000000", "snapshot.bytes=1099511627776"];

/// A part that can be measured by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// A wiped node rejoins, without load and under load
    Rejoin,
    /// A killed node is restarted
    Restart,
    /// A follower catches up with a long log
    Behind,
    /// Leadership is transferred under load
    Transfer,
}

#[derive(Debug, Args)]
pub(crate) struct Living {
    /// Keeps the nodes' data below this directory; its disk is measured
    #[arg(long)]
    dir: PathBuf,
    #[command(flatten)]
    binary: Binary,
    /// Measures only these parts
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Part::Transfer, Part::Behind, Part::Restart, Part::Rejoin])]
    only: Vec<Part>,
    /// Reduces all amounts to a twentieth: a test of the benchmark, whose figures mean nothing
    #[arg(long)]
    small: bool,
    /// MiB of state that a wiped node receives
    #[arg(long, default_value_t = 1024)]
    state_mib: u64,
    /// Keys of a restarted node
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Entries of a restarted node after its last snapshot
    #[arg(long, default_value_t = 200_000)]
    entries: u64,
    /// Entries that the follower lags behind
    #[arg(long, default_value_t = 500_000)]
    behind: u64,
    /// Transfers of leadership
    #[arg(long, default_value_t = 10)]
    transfers: u64,
    /// Seconds of each round of load
    #[arg(long, default_value_t = 3.0, value_parser = crate::seconds)]
    seconds: f64,
}

impl Living {
    /// An amount, reduced with `--small`.
    fn scaled(&self, amount: u64) -> u64 {
        if self.small { (amount / 20).max(1) } else { amount }
    }

    fn closed_loop(&self) -> Load {
        let seconds = self.seconds / if self.small { 6.0 } else { 1.0 };
        Load { clients: CLIENTS, rate: None, round: Duration::from_secs_f64(seconds), rounds: 3 }
    }

    fn open_loop(&self, rate: u64) -> Load {
        Load { clients: OPEN_CLIENTS, rate: Some(rate), ..self.closed_loop() }
    }

    pub(crate) async fn measure(&self) -> Result<()> {
        let dir = tempfile::tempdir_in(&self.dir)?;
        let program = self.binary.path()?;
        for part in &self.only {
            let dir = dir.path().join(cluster_bench::name(part));
            let title = match part {
                Part::Rejoin => "a wiped node rejoins",
                Part::Restart => "a killed node is restarted",
                Part::Behind => "a follower lags behind",
                Part::Transfer => "transfers of leadership under load",
            };
            eprintln!("{title}");
            let measured = self.part(*part, &program, &dir).await;
            let with_logs = |why| format!("{why}{}", d_engine_harness::processes::log_tails(&dir)).into();
            report::print(title, measured.map_err(with_logs));
            std::fs::remove_dir_all(&dir)?;
        }
        Ok(())
    }

    async fn part(&self, part: Part, program: &Path, dir: &Path) -> Result<Vec<Row>> {
        match part {
            Part::Rejoin => rejoin::measure(self, program, dir).await,
            Part::Restart => restart::measure(self, program, dir).await,
            Part::Behind => behind::measure(self, program, dir).await,
            Part::Transfer => transfer::measure(self, program, dir).await,
        }
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
