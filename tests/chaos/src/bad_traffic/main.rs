//! Bad traffic against three nodes, which this program starts on loopback, while an honest client writes and reads.
//!
//! Only the addresses of these nodes are ever dialled. Every load ends after its time, and has a fixed number of connections and
//! a fixed pace.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool talks on its standard streams")]

mod honest;
mod http2;
mod loads;
mod report;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum as _};
use d_engine_harness::processes::{LocalCluster, log_tails};
use d_engine_net::{Client, NodeStatus};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::{Instant, interval, sleep};

use honest::Honest;
use loads::{Kind, LARGE_KEY, LARGE_LEN};
use report::{Measured, Report};

/// How often each load runs. Latency is judged by the median round, so that one stall of the machine does not decide the result.
/// Every other limit applies to all rounds.
const ROUNDS: usize = 3;
/// Time between two looks at what the nodes use.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// Within this time after a load, the nodes must have closed its connections.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);
/// File descriptors that a node may have more than before the load: segments of the log, and connections between nodes.
const DESCRIPTORS_MORE: usize = 16;

#[derive(Parser)]
#[command(about = "Sends bad traffic to a local cluster and measures what an honest client notices")]
struct Arguments {
    /// Seconds per round; each kind of traffic runs three rounds, after one round without bad traffic
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Sends only these kinds
    #[arg(long, value_enum, value_name = "KIND,…", value_delimiter = ',')]
    only: Vec<Kind>,
    /// Prints one JSON object instead of the table
    #[arg(long)]
    json: bool,
    /// A key of the nodes' configuration; may be repeated
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
    settings: Vec<String>,
    /// The d-engine binary; by default the one in the directory of this program
    #[arg(long)]
    program: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let directory = match tempfile::Builder::new().prefix("d-engine-traffic-").tempdir() {
        Ok(directory) => directory,
        Err(error) => {
            eprintln!("error: no temporary directory: {error}");
            return ExitCode::FAILURE;
        }
    };
    let mut report = Report::default();
    let ended = tokio::select! {
        ended = run(&arguments, directory.path(), &mut report) => ended,
        _ = tokio::signal::ctrl_c() => Err("interrupted".to_owned()),
    };
    report.violations.extend(ended.err());
    if arguments.json {
        println!("{}", report.json())
    } else {
        print!("{}", report.table())
    }
    if report.violations.is_empty() {
        return ExitCode::SUCCESS;
    }
    report.violations.iter().for_each(|violation| eprintln!("error: {violation}"));
    eprintln!("the last lines of the nodes:{}", log_tails(directory.path()));
    eprintln!("logs and directories: {}", directory.keep().display());
    ExitCode::FAILURE
}

async fn run(arguments: &Arguments, directory: &Path, report: &mut Report) -> Result<(), String> {
    let program = match &arguments.program {
        Some(program) => program.clone(),
        None => std::env::current_exe().map_err(|error| error.to_string())?.with_file_name("d-engine"),
    };
    raise_limit_of_descriptors();
    let mut nodes = LocalCluster::new(directory, 3)?;
    for id in nodes.ids() {
        let mut command = nodes.serve(&program, id, false);
        for setting in &arguments.settings {
            command.args(["--set", setting]);
        }
        nodes.start(id, command)?;
    }
    let targets: Vec<SocketAddr> = nodes.addresses().iter().filter_map(|address| address.parse().ok()).collect();
    assert!(targets.len() == 3 && targets.iter().all(|node| node.ip().is_loopback()), "only local nodes are dialled");

    let mut cluster = Cluster { client: Client::new(nodes.addresses()).map_err(|error| error.to_string())?, nodes };
    cluster.until_served().await?;
    let honest = Honest::start(&cluster.nodes.addresses())?;
    // The first calls open connections and a session.
    sleep(Duration::from_secs(1)).await;
    honest.take();

    let time = Duration::from_secs(arguments.seconds);
    let quiet = cluster.measure("quiet", &honest, sleep(time)).await?;
    let descriptors = quiet.descriptors;
    report.add(quiet);
    let kinds = if arguments.only.is_empty() { Kind::value_variants() } else { &arguments.only };
    for kind in kinds {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let measured = cluster.measure(&kind.name(), &honest, kind.run(&targets, time)).await?;
            cluster.until_closed(descriptors).await.map_err(|why| format!("{}: {why}", kind.name()))?;
            eprintln!("{}", measured.line());
            rounds.push(measured);
        }
        report.add(Measured::of_rounds(&rounds));
    }
    honest.stop();
    cluster.nodes.shut_down(Duration::from_secs(20)).await
}

/// Idle connections take thousands of them, and many systems begin with 1,024.
fn raise_limit_of_descriptors() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // Without it, fewer connections are opened.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

struct Cluster {
    nodes: LocalCluster,
    client: Client,
}

impl Cluster {
    async fn until_served(&mut self) -> Result<(), String> {
        let client = &self.client;
        self.nodes.leader(async |address| client.status_of(address).await.ok()?.leader).await?;
        self.client.put(LARGE_KEY, vec![b'v'; LARGE_LEN]).await.map_err(|error| error.to_string())?;
        Ok(())
    }

    /// Term and leader as the nodes see them.
    async fn terms(&self) -> Result<BTreeMap<u64, (u64, Option<u64>)>, String> {
        let mut terms = BTreeMap::new();
        for id in self.nodes.ids() {
            let status = self.client.status_of(self.nodes.address(id)).await;
            let NodeStatus { term, leader, .. } =
                status.map_err(|error| format!("the status of node {id}: {error}"))?;
            terms.insert(id, (term, leader));
        }
        Ok(terms)
    }

    /// What the honest client saw and the nodes used until `load` ended.
    async fn measure(&mut self, name: &str, honest: &Honest, load: impl Future) -> Result<Measured, String> {
        let before = self.terms().await?;
        honest.take();
        let mut load = std::pin::pin!(load);
        let mut looks = interval(LOOK_INTERVAL);
        let (mut resident, mut descriptors) = (0, 0);
        loop {
            tokio::select! {
                _ = &mut load => break,
                _ = looks.tick() => {
                    self.nodes.check()?;
                    let usage = self.nodes.usage();
                    resident = usage.values().map(|usage| usage.resident_bytes).fold(resident, u64::max);
                    descriptors = self.descriptors().into_iter().fold(descriptors, usize::max);
                }
            }
        }
        let mut seen = honest.take();
        let after = self.terms().await?;
        Ok(Measured {
            name: name.to_owned(),
            calls: seen.calls(),
            p50: seen.quantile(0.5),
            p99: seen.quantile(0.99),
            errors: seen.errors,
            resident,
            descriptors,
            led_on: before == after,
        })
    }

    /// The open file descriptors of each node.
    fn descriptors(&self) -> Vec<usize> {
        let open = |pid| std::fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
        self.nodes.pids().into_values().map(open).collect()
    }

    /// Waits until the nodes have closed the connections of a load.
    async fn until_closed(&mut self, before: usize) -> Result<(), String> {
        let started = Instant::now();
        loop {
            let open = self.descriptors();
            if open.iter().all(|open| *open <= before + DESCRIPTORS_MORE) {
                return Ok(());
            }
            if started.elapsed() > CLOSE_TIMEOUT {
                return Err(format!("file descriptors are still open: {open:?}, {before} before"));
            }
            sleep(LOOK_INTERVAL).await;
        }
    }
}
