//! The same work on three nodes of every storage backend, and of etcd.
//!
//! Only one cluster runs at a time, because its background work would slow down another. Each part starts a new one.

mod client;
mod cold;
mod data;
mod native;
mod replace;
mod requests;
mod results;
mod snapshots;
mod steady_puts;
mod system;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum, value_parser};
use cluster_bench::name;
use d_engine_harness::processes::{LocalCluster, log_tails};
use serde::Serialize;
use three_nodes::Result;

use crate::processes::{Rivals, cpu_time, drain};
use crate::repeat::{Completed, Until};
use data::Data;
use results::{Column, Ratio, Results};
use system::{Kind, System, Variant};

const CLIENTS: usize = 100;
const VALUE_BYTES: usize = 256;
const PAGE_KEYS: u32 = 500;
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Args)]
pub(crate) struct Backends {
    #[command(flatten)]
    rivals: Rivals,
    /// Another d-engine binary, which is measured next to the first
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    /// Adds columns for RocksDB and redb with snapshot.checkpoints
    #[arg(long)]
    local_snapshots: bool,
    /// A further setting of the d-engine processes
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
    /// Measures only these systems; by default etcd and every backend that the binary includes
    #[arg(long, value_enum, value_delimiter = ',')]
    systems: Vec<Kind>,
    /// Measures only these parts
    #[arg(long, value_enum, value_delimiter = ',', default_value = "requests,native,cold,replace")]
    only: Vec<Part>,
    /// Rounds; every second one runs the systems in reverse order
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Also writes the figures of every round to this file, which is updated during the run
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    sizes: Sizes,
}

#[derive(Args, Serialize)]
struct Sizes {
    /// Numbers of keys, each on a new cluster; a million keys are 261 MiB
    #[arg(long, value_delimiter = ',', default_values_t = [100_000, 3_000_000], value_parser = value_parser!(u64).range(1..))]
    keys: Vec<u64>,
    /// The cache of the disk backends
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u32).range(1..))]
    cache_mib: u32,
    /// Puts of random keys, which include four compactions and a snapshot; by default one per key, which is about how often a
    /// large store takes snapshots
    #[arg(long, value_parser = value_parser!(u64).range(1_000..))]
    puts: Option<u64>,
    /// Seconds of each kind of read; the latency of puts is measured for three times as long
    #[arg(long, default_value_t = 1.0, value_parser = crate::seconds)]
    seconds: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The etcd API: CPU time per request, latency during a compaction and a snapshot, memory and disk use
    Requests,
    /// Only the loading and the puts of `requests`
    Puts,
    /// The native client, without history: puts, gets and pages
    Native,
    /// The etcd API: gets and puts while the store is not in the page cache
    Cold,
    /// An empty member catches up: time, CPU time, and the latency of puts meanwhile
    Replace,
}

impl Backends {
    pub(crate) async fn measure(&self) -> Result<()> {
        if !cfg!(target_os = "linux") {
            return Err("this benchmark reads /proc, which requires Linux".into());
        }
        let mut systems = self.systems()?;
        if !self.only.iter().any(|part| systems.iter().any(|system| part.applies_to(system))) {
            return Err(
                "etcd has only the parts requests and puts, and cold needs a store on disk; change --systems or --only"
                    .into(),
            );
        }
        let mut results = Results::new(systems.iter().map(System::name).collect());
        self.save(&results)?;
        for round in 1..=self.rounds {
            for &part in &self.only {
                for &keys in &self.sizes.keys {
                    for system in systems.iter().filter(|system| part.applies_to(system)) {
                        self.measure_part(part, system, Data { keys }, round, &mut results).await?;
                    }
                }
            }
            systems.reverse();
        }
        println!("{}", results.table());
        if results.failures.is_empty() { Ok(()) } else { Err(results.failures.join("\n").into()) }
    }

    /// Records a failure of the part in `results`, so that the other parts still run.
    async fn measure_part(
        &self,
        part: Part,
        system: &System,
        data: Data,
        round: u32,
        results: &mut Results,
    ) -> Result<()> {
        let prefix = format!("{} keys: ", data.keys);
        let what = format!("round {round}, {prefix}{}, {}", name(&part), system.name());
        eprintln!("{what}");
        let dir = tempfile::tempdir_in(&self.rivals.dir)?;
        let started = Instant::now();
        let mut column = results.column(system.name(), round).with_prefix(prefix);
        match part.measure(system, data, &self.sizes, dir.path(), &mut column).await {
            Ok(()) => eprintln!("    took {:.1} s", started.elapsed().as_secs_f64()),
            Err(why) => {
                eprintln!("    failed: {why}{}", log_tails(dir.path()));
                results.failures.push(format!("{what}: {why}"));
            }
        }
        self.save(results)
    }

    fn systems(&self) -> Result<Vec<System>> {
        if let Some(missing) = self.baseline.as_ref().filter(|program| !program.is_file()) {
            return Err(format!("{} does not exist", missing.display()).into());
        }
        let mut systems = Vec::new();
        for &kind in Kind::value_variants() {
            if !self.is_selected(kind)? {
                continue;
            }
            let program = if kind == Kind::Etcd { self.rivals.etcd.clone() } else { self.rivals.binary.path()? };
            let plain = System { kind, program, variant: Variant::Plain, settings: self.set.clone() };
            systems.push(plain.clone());
            if let Some(program) = self.baseline.clone().filter(|_| kind != Kind::Etcd) {
                systems.push(System { program, variant: Variant::Baseline, ..plain.clone() });
            }
            if self.local_snapshots && matches!(kind, Kind::Rocksdb | Kind::Redb) {
                systems.push(System { variant: Variant::LocalSnapshots, ..plain });
            }
        }
        Ok(systems)
    }

    fn is_selected(&self, kind: Kind) -> Result<bool> {
        if !self.systems.is_empty() {
            return Ok(self.systems.contains(&kind));
        }
        if kind == Kind::Etcd {
            return Ok(true);
        }
        let refusal = kind.refusal_by(&self.rivals.binary.path()?, &self.rivals.dir)?;
        Ok(refusal.inspect(|why| eprintln!("skipping {}: {why}", name(&kind))).is_none())
    }

    fn save(&self, results: &Results) -> Result<()> {
        let Some(path) = &self.json else { return Ok(()) };
        let mut json = results.json();
        json["sizes"] = serde_json::to_value(&self.sizes)?;
        let written = std::fs::write(path, format!("{json:#}\n"));
        Ok(written.map_err(|error| format!("cannot write {}: {error}", path.display()))?)
    }
}

impl Sizes {
    fn puts(&self, data: Data) -> u64 {
        self.puts.unwrap_or(data.keys.max(1_000))
    }

    fn read_time(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }
}

impl Part {
    fn applies_to(self, system: &System) -> bool {
        match self {
            Self::Requests | Self::Puts => true,
            Self::Native => system.kind != Kind::Etcd,
            // The page cache does not give up the pages of etcd's mapped file.
            Self::Cold => matches!(system.kind, Kind::Rocksdb | Kind::Redb | Kind::Sled),
            Self::Replace => !matches!(system.kind, Kind::Etcd | Kind::Mem),
        }
    }

    async fn measure(
        self,
        system: &System,
        data: Data,
        sizes: &Sizes,
        dir: &Path,
        column: &mut Column<'_>,
    ) -> Result<()> {
        match self {
            Self::Requests => {
                requests::measure(system.servers(dir, sizes.cache_mib).await?, system.kind, data, sizes, column).await
            }
            Self::Puts => {
                let mut servers = system.servers(dir, sizes.cache_mib).await?;
                requests::puts(&servers, system.kind, data, sizes, column).await?;
                Ok(servers.nodes.check()?)
            }
            Self::Native => native::measure(system.processes(dir, sizes.cache_mib).await?, data, sizes, column).await,
            Self::Cold => cold::measure(system.servers(dir, sizes.cache_mib).await?, data, column).await,
            Self::Replace => replace::measure(system, data, sizes, dir, column).await,
        }
    }
}

/// The outcome of one kind of request.
struct Measured {
    per_second: f64,
    /// The CPU time of all servers per request.
    cpu_us: f64,
}

impl Measured {
    /// Reads leave no work behind, so they can run for a fixed time. A quarter of that time is added to warm up.
    async fn reads(nodes: &LocalCluster, sizes: &Sizes, run: impl AsyncFn(Until) -> Result<Completed>) -> Result<Self> {
        let time = sizes.read_time();
        run(Until::Elapsed(time / 4)).await?;
        Self::of(nodes, run(Until::Elapsed(time))).await
    }

    /// The CPU time includes the background work that follows the writes.
    async fn writes(nodes: &LocalCluster, run: impl Future<Output = Result<Completed>>) -> Result<Self> {
        Self::of(nodes, async {
            let completed = run.await?;
            wait_until_idle(nodes).await.map(|()| completed)
        })
        .await
    }

    async fn of(nodes: &LocalCluster, run: impl Future<Output = Result<Completed>>) -> Result<Self> {
        let pids = Vec::from_iter(nodes.pids().into_values());
        let before = cpu_time(&pids)?;
        let completed = run.await?;
        let cpu_us = completed.micros_each(cpu_time(&pids)?.saturating_sub(before));
        Ok(Self { per_second: completed.per_second(), cpu_us })
    }

    fn record(&self, request: &str, column: &mut Column<'_>) {
        column.add(&format!("{request}, requests/s"), self.per_second);
        column.compare(&format!("{request}, µs of CPU"), self.cpu_us, Ratio::EtcdToOurs);
    }
}

async fn wait_until_idle(nodes: &LocalCluster) -> Result<()> {
    let is_idle = drain(&Vec::from_iter(nodes.pids().into_values()), BACKGROUND_TIMEOUT).await?;
    if is_idle {
        Ok(())
    } else {
        Err(format!("the nodes are still busy after {} s", BACKGROUND_TIMEOUT.as_secs()).into())
    }
}
