//! Benchmarks of a cluster: throughput and latency under load, how cost grows, and recovery.
//!
//! `embedded` and `grpc` run the nodes and the load in this process. The others run nodes as processes, so that a
//! node's cost excludes the load. `cargo xtask bench` builds this program, checks that the machine is idle, and runs it.
#![allow(clippy::print_stdout, reason = "the figures")]
#![allow(clippy::print_stderr, reason = "what is being measured")]
#![allow(clippy::cast_precision_loss, reason = "figures for people")]

mod alternate;
mod backends;
mod conditions;
mod etcd_calls;
mod features;
mod growth;
mod large;
mod own_state;
mod processes;
mod repeat;
mod report;
mod restart;
mod writes;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use serde_json::json;
use three_nodes::Result;

use cluster_bench::{Api, Cluster, Engine, Work, name};
use d_engine_harness::load::{Figures, Load};

/// Benchmarks of a cluster
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    benchmark: Benchmark,
}

#[derive(Subcommand)]
enum Benchmark {
    /// Three nodes under load, called in process
    Embedded(UnderLoad),
    /// Three nodes under load, called through a client
    Grpc(UnderLoad),
    /// Latency on slow networks and disks, compared with etcd and with the physical limit
    Conditions(conditions::Comparison),
    /// Every backend and etcd under the same work: CPU time, latency, memory and disk
    Backends(backends::Backends),
    /// Transactions, leases, locks, watches and access control, compared with etcd
    Features(features::Features),
    /// How cost grows: every request at 100,000 and 1 million keys, and latency during bulk work
    Growth(growth::Growth),
    /// One node with more data than memory, on each backend: loading, throughput and recovery
    Large(large::Large),
    /// One node on each backend: a restart after kill -9, compared with a clean restart
    Restart(restart::Restart),
    /// A state machine with its own database: throughput, disk space, purges, a new member, a restart and a shutdown
    OwnState(own_state::OwnState),
}

/// Three nodes in this process.
#[derive(Args)]
struct Nodes {
    /// Where the nodes keep log and data
    #[arg(long, value_enum, default_value_t = Engine::File)]
    engine: Engine,
    /// Bytes of each value
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Keeps the nodes' data below this directory; its disk is measured
    #[arg(long)]
    dir: Option<PathBuf>,
}

impl Nodes {
    /// A directory that is removed when this is dropped.
    fn temporary_dir(&self) -> std::io::Result<tempfile::TempDir> {
        self.dir.as_ref().map_or_else(tempfile::tempdir, tempfile::tempdir_in)
    }
}

#[derive(Args)]
struct UnderLoad {
    /// Kinds of calls, measured one after the other
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Work::Put, Work::Get])]
    works: Vec<Work>,
    /// Numbers of callers, measured one after the other; each caller has one call in flight
    #[arg(long, value_delimiter = ',', default_values_t = [1, 10, 100, 1000])]
    clients: Vec<usize>,
    /// Calls per second of an open loop; without it a caller calls again once it is answered
    #[arg(long)]
    rate: Option<u64>,
    /// Seconds of each round
    #[arg(long, default_value_t = 3.0, value_parser = seconds)]
    seconds: f64,
    /// Rounds of each measurement, after a warm-up round
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Keys, written before the measurement
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Collects metrics for Prometheus meanwhile, as `d-engine serve` does
    #[arg(long)]
    metrics: bool,
    /// Prints JSON instead of a table
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    nodes: Nodes,
}

#[tokio::main]
async fn main() -> ExitCode {
    match run(Arguments::parse().benchmark).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(benchmark: Benchmark) -> Result<()> {
    match benchmark {
        Benchmark::Embedded(load) => load.measure(Api::Embedded).await?,
        Benchmark::Grpc(load) => load.measure(Api::Grpc).await?,
        Benchmark::Conditions(comparison) => comparison.measure().await?,
        Benchmark::Backends(backends) => backends.measure().await?,
        Benchmark::Features(features) => features.measure().await?,
        Benchmark::Growth(growth) => growth.measure().await?,
        Benchmark::Large(large) => large.measure().await?,
        Benchmark::OwnState(own_state) => own_state.measure().await?,
        Benchmark::Restart(restart) => restart.measure().await?,
    }
    Ok(())
}

impl UnderLoad {
    async fn measure(&self, api: Api) -> Result<()> {
        if self.metrics {
            d_engine::metrics::install()?;
        }
        let dir = self.nodes.temporary_dir()?;
        let cluster = Cluster::start(dir.path(), self.nodes.engine).await?;
        let target = Arc::new(cluster.target(api, self.keys, self.nodes.value_bytes)?);
        target.fill().await?;
        let mut found = Vec::new();
        for &work in &self.works {
            for &clients in &self.clients {
                let round = Duration::from_secs_f64(self.seconds);
                let load = Load { clients, rate: self.rate, round, rounds: self.rounds as usize };
                found.push(target.run(work, &load).await?.named(name(&api), name(&work)));
            }
        }
        cluster.stop().await?;
        if self.json {
            println!("{}", json!({ "cluster": found.iter().map(Figures::json).collect::<Vec<_>>() }));
        } else {
            println!("{}", Figures::HEADINGS);
            found.iter().for_each(|figures| println!("{}", figures.line()));
            if let Some(error) = found.iter().find_map(Figures::first_error) {
                println!("first error: {error}");
            }
        }
        Ok(())
    }
}

/// Parses the length of a round.
fn seconds(text: &str) -> std::result::Result<f64, String> {
    let seconds = text.parse().map_err(|_| "must be a number of seconds".to_owned())?;
    if (0.1..=600.0).contains(&seconds) { Ok(seconds) } else { Err("must be between 0.1 and 600".to_owned()) }
}
