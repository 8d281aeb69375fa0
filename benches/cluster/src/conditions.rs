//! Latency on slow networks and disks, compared with etcd and with the physical limit. Both systems serve the same etcd client.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use cluster_bench::name;
use cluster_bench::servers::{Conditions, Servers};
use d_engine_harness::load::{Figures, Load, Spread};
use d_engine_harness::plot::{Line, lines};
use serde::Serialize;
use three_nodes::Result;

use crate::alternate::alternate;
use crate::etcd_calls;
use crate::processes::Rivals;

const KEYS: u32 = 1000;
/// Waking the threads that delay an fsync takes about this many milliseconds.
const MIN_FSYNC_DELAY_MS: f64 = 0.2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Work {
    /// A put at the leader
    Put,
    /// A put at a follower, which forwards it
    PutFollower,
    /// A linearizable get at the leader
    GetLeader,
    /// A linearizable get at a follower
    GetFollower,
}

impl Work {
    fn writes(self) -> bool {
        matches!(self, Self::Put | Self::PutFollower)
    }

    fn is_at_follower(self) -> bool {
        matches!(self, Self::PutFollower | Self::GetFollower)
    }

    /// The leader needs one round trip to a quorum, and a follower needs another to the leader. Under load, a write also waits for
    /// the fsync in progress, which is half done on average.
    fn limit_ms(self, clients: usize, round_trip_ms: f64, fsync_ms: f64) -> f64 {
        let round_trips = if self.is_at_follower() { 2.0 } else { 1.0 };
        let fsyncs = if clients > 1 { 1.5 } else { 1.0 };
        round_trips * round_trip_ms + if self.writes() { fsyncs * fsync_ms } else { 0.0 }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Comparison {
    #[command(flatten)]
    rivals: Rivals,
    /// Compares with this d-engine binary instead of etcd
    #[arg(long, value_name = "BINARY", conflicts_with = "etcd")]
    against: Option<PathBuf>,
    /// Round-trip times between the nodes, in milliseconds
    #[arg(long, value_delimiter = ',', default_values_t = [0.0, 1.0, 20.0, 80.0], value_parser = milliseconds)]
    round_trips: Vec<f64>,
    /// Fsync times in milliseconds; a slower disk keeps its own. Reads are measured only with the first one
    #[arg(long, value_delimiter = ',', default_values_t = [0.1, 1.0, 10.0], value_parser = milliseconds)]
    fsyncs: Vec<f64>,
    /// Kinds of requests
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Work::Put, Work::GetLeader, Work::GetFollower])]
    works: Vec<Work>,
    /// Numbers of clients; each has one request in flight
    #[arg(long, value_delimiter = ',', default_values_t = [1, 128])]
    clients: Vec<usize>,
    /// Seconds of each round
    #[arg(long, default_value_t = 1.0, value_parser = crate::seconds)]
    seconds: f64,
    /// Rounds for each system, after a warm-up round
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Prints JSON instead of a table
    #[arg(long)]
    json: bool,
    /// Plots the median latency at the leader against the round-trip time, for the most clients and the first fsync time
    #[arg(long, value_name = "SVG")]
    plot: Option<PathBuf>,
}

#[derive(Serialize)]
struct Row {
    work: Work,
    clients: usize,
    round_trip_ms: f64,
    fsync_ms: f64,
    #[serde(flatten)]
    ours: System,
    /// etcd, unless `--against` is given.
    other: System,
    /// The median of the ratios of neighbouring rounds.
    throughput_ratio: f64,
    p50_over_limit: f64,
}

#[derive(Serialize)]
struct System {
    per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    /// Of the three servers together.
    server_cpu_us: f64,
    /// Of this process, which generates the load and delays the network.
    generator_cpu_us: f64,
}

impl Comparison {
    pub(crate) async fn measure(&self) -> Result<()> {
        let program = self.rivals.binary.path()?;
        let (own_round_trip_ms, own_fsync_ms) = (loopback_ms()?, fsync_ms(&self.rivals.dir)?);
        eprintln!("this machine's own round trip takes {own_round_trip_ms:.3} ms, and its fsync {own_fsync_ms:.3} ms");
        self.print(Row::HEADINGS);
        let mut rows = Vec::new();
        for &round_trip_ms in &self.round_trips {
            for (place, &fsync_ms) in self.fsyncs.iter().enumerate() {
                let added_ms = Some(fsync_ms - own_fsync_ms).filter(|ms| *ms >= MIN_FSYNC_DELAY_MS).unwrap_or(0.0);
                let conditions = Conditions { round_trip: duration(round_trip_ms), fsync: duration(added_ms) };
                let dir = tempfile::tempdir_in(&self.rivals.dir)?;
                let systems = self.start(&program, dir.path(), conditions).await?;
                for &work in self.works.iter().filter(|work| work.writes() || place == 0) {
                    for &clients in &self.clients {
                        let ([ours, other], throughput_ratio) = self.compare(&systems, work, clients).await?;
                        let limit_ms =
                            work.limit_ms(clients, round_trip_ms.max(own_round_trip_ms), own_fsync_ms + added_ms);
                        let p50_over_limit = ours.p50_ms / limit_ms;
                        let row = Row {
                            work,
                            clients,
                            round_trip_ms,
                            fsync_ms,
                            ours,
                            other,
                            throughput_ratio,
                            p50_over_limit,
                        };
                        self.print(&row.line());
                        rows.push(row);
                    }
                }
            }
        }
        if let Some(path) = &self.plot {
            std::fs::write(path, self.plotted(&rows)).map_err(|error| format!("{}: {error}", path.display()))?;
        }
        if self.json {
            println!("{}", serde_json::json!({ "rows": rows }));
        }
        Ok(())
    }

    /// With `--json`, the table only shows progress.
    fn print(&self, line: &str) {
        if self.json { eprintln!("{line}") } else { println!("{line}") }
    }

    async fn start(&self, program: &Path, dir: &Path, conditions: Conditions) -> Result<[Servers; 2]> {
        let other = match &self.against {
            Some(program) => Servers::of_d_engine_under(conditions, program, &dir.join("other")).await?,
            None => Servers::of_etcd_under(conditions, &self.rivals.etcd, &dir.join("other")).await?,
        };
        let ours = Servers::of_d_engine_under(conditions, program, &dir.join("d-engine")).await?;
        tokio::try_join!(etcd_calls::fill(&ours, KEYS), etcd_calls::fill(&other, KEYS))?;
        Ok([ours, other])
    }

    async fn compare(&self, systems: &[Servers; 2], work: Work, clients: usize) -> Result<([System; 2], f64)> {
        let round = Duration::from_secs_f64(self.seconds);
        let load = Load { clients, rate: None, round, rounds: self.rounds as usize };
        let call = if work.writes() { cluster_bench::Work::Put } else { cluster_bench::Work::Get };
        let mut server_cpu_us = [Vec::new(), Vec::new()];
        let ([ours, other], ratio) = alternate(&load, async |side, counts| {
            let servers = &systems[side];
            let node = if work.is_at_follower() { servers.follower().await? } else { servers.leader().await?.endpoint };
            let (round, cost) = etcd_calls::round(servers, &node, call, KEYS, &load).await?;
            let per_request_us = cost.processor.as_secs_f64() * 1e6 / round.answered().max(1) as f64;
            server_cpu_us[side].extend(counts.then_some(per_request_us));
            Ok(round)
        })
        .await?;
        let [our_cpu_us, other_cpu_us] = server_cpu_us.map(|rounds| Spread::of(rounds).unwrap_or_default().median);
        Ok(([System::of(&ours, our_cpu_us), System::of(&other, other_cpu_us)], ratio))
    }

    fn plotted(&self, rows: &[Row]) -> String {
        let clients = self.clients.iter().copied().max().unwrap_or_default();
        let line = |name: &str, work: Work, y: fn(&Row) -> f64| {
            let is_shown =
                |row: &&Row| row.work == work && row.clients == clients && self.fsyncs.first() == Some(&row.fsync_ms);
            Line {
                name: name.into(),
                points: rows.iter().filter(is_shown).map(|row| (row.round_trip_ms, y(row))).collect(),
            }
        };
        let other = if self.against.is_some() { "other" } else { "etcd" };
        let series = [
            line("d-engine get", Work::GetLeader, |row| row.ours.p50_ms),
            line(&format!("{other} get"), Work::GetLeader, |row| row.other.p50_ms),
            line("d-engine put", Work::Put, |row| row.ours.p50_ms),
            line(&format!("{other} put"), Work::Put, |row| row.other.p50_ms),
            line("one round trip", Work::Put, |row| row.round_trip_ms),
        ];
        let svg = lines(&format!("Median latency with {clients} clients"), "round trip in ms", "ms", &series, &[]);
        svg.replacen("<svg ", "<svg style=\"background:#fff;font:12px system-ui,sans-serif\" ", 1)
    }
}

impl System {
    fn of(figures: &Figures, server_cpu_us: f64) -> Self {
        let (p50, p99) = figures.latencies_ns();
        Self {
            per_second: figures.median(),
            p50_ms: p50 as f64 / 1e6,
            p99_ms: p99 as f64 / 1e6,
            server_cpu_us,
            generator_cpu_us: figures.cpu_us_per_call(),
        }
    }

    fn cells(&self) -> String {
        let Self { per_second, p50_ms, p99_ms, server_cpu_us, generator_cpu_us } = self;
        format!("{per_second:>7.0} {p50_ms:>7.2} {p99_ms:>7.2} {server_cpu_us:>7.0} {generator_cpu_us:>6.0}")
    }
}

impl Row {
    const HEADINGS: &str = "                               | d-engine (ms; CPU µs per request)      | etcd                                   | \
                            req/s    p50 ÷\n\
                            work         clients RTT fsync |   req/s     p50     p99 servers   load |   req/s     p50     p99 servers   load | \
                            ratio    limit";

    fn line(&self) -> String {
        let Self { work, clients, round_trip_ms, fsync_ms, ours, other, throughput_ratio, p50_over_limit } = self;
        let (work, ours, other) = (name(work), ours.cells(), other.cells());
        format!(
            "{work:<12} {clients:>7} {round_trip_ms:>3} {fsync_ms:>5} | {ours} | {other} | {throughput_ratio:>5.2} {p50_over_limit:>8.2}"
        )
    }
}

/// The median time of `operation` in milliseconds.
fn median_ms(mut operation: impl FnMut() -> std::io::Result<()>) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..101 {
        let started = Instant::now();
        operation()?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    Ok(Spread::of(times).unwrap_or_default().median)
}

fn fsync_ms(dir: &Path) -> Result<f64> {
    let file: File = tempfile::tempfile_in(dir)?;
    median_ms(|| file.write_all_at(&[1; 4096], 0).and_then(|()| file.sync_data()))
}

fn loopback_ms() -> Result<f64> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    let (mut client, (server, _)) = (std::net::TcpStream::connect(listener.local_addr()?)?, listener.accept()?);
    std::thread::spawn(move || std::io::copy(&mut &server, &mut &server));
    median_ms(|| client.write_all(&[0]).and_then(|()| client.read_exact(&mut [0])))
}

fn duration(milliseconds: f64) -> Duration {
    Duration::from_secs_f64(milliseconds / 1e3)
}

fn milliseconds(text: &str) -> std::result::Result<f64, String> {
    text.parse().ok().filter(|ms| (0.0..=300.0).contains(ms)).ok_or_else(|| "must be between 0 and 300".to_owned())
}
