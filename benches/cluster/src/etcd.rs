//! The etcd API of d-engine: its throughput and CPU time compared with etcd's, and the cost of watchers, leases and history.

pub(crate) mod calls;
mod history;
mod leases;
mod watchers;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use cluster_bench::name;
use d_engine_harness::load::{Figures, Load, Round};
use three_nodes::Result;

use crate::alternate::alternate;
use crate::backends::Backends;
use crate::processes::Binary;
use crate::report;

const CLIENTS: usize = 100;

/// A part that can be measured by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Throughput and CPU time of the file engine and of etcd, as in `backends --only requests`
    #[value(alias = "rates", alias = "cpu")]
    Requests,
    /// One put reaches many watchers
    Watchers,
    /// Many leases are kept alive
    Leases,
    /// Native puts with history and without
    History,
}

#[derive(Debug, Args)]
pub(crate) struct Etcd {
    /// Keeps the nodes' data below this directory; its disk is measured
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    #[command(flatten)]
    binary: Binary,
    /// The etcd binary
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// Measures only these parts
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Part::Requests, Part::Watchers, Part::Leases, Part::History])]
    only: Vec<Part>,
    /// Seconds of each round of load
    #[arg(long, default_value_t = 3.0, value_parser = crate::seconds)]
    seconds: f64,
    /// Rounds of each side of a comparison
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Watchers of one key
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    watchers: u32,
    /// Leases that are kept alive
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    leases: u32,
    /// Seconds to live of each lease; it is renewed after each third of them, twice
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(3..))]
    ttl: u32,
    /// Puts over which the memory of history is measured
    #[arg(long, default_value_t = 300_000, value_parser = clap::value_parser!(u64).range(1..))]
    changes: u64,
}

impl Etcd {
    pub(crate) async fn measure(&self) -> Result<()> {
        let program = self.binary.path()?;
        for part in &self.only {
            eprintln!("{}", name(part));
            let dir = tempfile::tempdir_in(&self.dir)?;
            let rows = match part {
                Part::Requests => {
                    let requests =
                        Backends::file_and_etcd(dir.path(), &self.binary, &self.etcd, self.rounds, self.seconds);
                    // It prints its own table.
                    requests.measure().await.map(|()| Vec::new())
                }
                Part::Watchers => watchers::measure(self, &program, dir.path()).await,
                Part::Leases => leases::measure(self, &program, dir.path()).await,
                Part::History => history::measure(self, &program, dir.path()).await,
            };
            report::print(&name(part), rows);
        }
        Ok(())
    }

    /// Returns the figures of two sides, and the ratio of their throughput.
    async fn compare<S>(
        &self,
        sides: [S; 2],
        round: impl AsyncFn(&S, &Load) -> Result<Round>,
    ) -> Result<([Figures; 2], f64)> {
        let load = Load {
            clients: CLIENTS,
            rate: None,
            round: Duration::from_secs_f64(self.seconds),
            rounds: self.rounds as usize,
        };
        alternate(&load, async |side, _| round(&sides[side], &load).await).await
    }
}
