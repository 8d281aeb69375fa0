//! How cost grows with nodes, idle connections, keys and the size of values, and the latency of an open loop below the peak.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use cluster_bench::{Api, Cluster, Engine, Target, Work, key_of};
use d_engine::KvStore;
use d_engine::file::FileKvStore;
use d_engine::storage::WriteBatch;
use d_engine_harness::load::{Figures, Load, Spread};
use three_nodes::Result;

use crate::processes::Binary;
use crate::report::{self, Row, at_least, at_most};

mod idle;
mod nodes;
mod pinned;

const CLIENTS: usize = 100;
const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
const MIB: usize = 1 << 20;
const BATCH: u64 = 1000;

#[derive(Args)]
pub(crate) struct Scale {
    /// Keeps the nodes' data below this directory; its disk is measured
    #[arg(long)]
    dir: PathBuf,
    #[command(flatten)]
    binary: Binary,
    /// Seconds of each round, except with idle connections
    #[arg(long, default_value_t = 3.0, value_parser = crate::seconds)]
    seconds: f64,
    /// Idle connections
    #[arg(long, default_value_t = 10_000)]
    connections: usize,
    /// Keys of the smaller store; the larger has ten times as many
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Measures only the idle connections
    #[arg(long)]
    only_idle: bool,
}

impl Scale {
    fn round(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    fn load(&self, clients: usize) -> Load {
        Load { clients, rate: None, round: self.round(), rounds: 3 }
    }

    pub(crate) async fn measure(&self) -> Result<()> {
        let dir = tempfile::tempdir_in(&self.dir)?;
        let (dir, program) = (dir.path(), self.binary.path()?);
        eprintln!("idle connections");
        report::print("idle connections", idle::measure(self, &program, &dir.join("idle")).await);
        if self.only_idle {
            return Ok(());
        }
        eprintln!("3, 5 and 7 nodes");
        report::print("CPU time of the leader", nodes::measure(self, &program, &dir.join("nodes")).await);
        eprintln!("an open loop below the peak, and values of 1 MiB");
        report::print("open loop and large values", self.open_loop_and_large_values(dir).await);
        eprintln!("keys");
        report::print("keys", self.keys(&dir.join("keys")));
        eprintln!("the leader on a processor of its own");
        report::print("pinned processes", pinned::measure(self, &program, &dir.join("pinned")).await);
        Ok(())
    }

    async fn open_loop_and_large_values(&self, dir: &Path) -> Result<Vec<Row>> {
        let cluster = Cluster::start(&dir.join("cluster"), Engine::File).await?;
        let target = Arc::new(cluster.target(Api::Embedded, KEYS, VALUE_BYTES)?);
        target.fill().await?;
        let peak = put(&target, &self.load(CLIENTS)).await?.median();
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a rate")]
        let rate = (peak * 0.8).max(1.0) as u64;
        // Enough callers that no call waits for one.
        let open = put(&target, &Load { rate: Some(rate), ..self.load(CLIENTS * 20) }).await?;
        let (p50, p99) = open.latencies_ns();
        // If the cluster did not sustain the rate, it was not below its peak.
        let sustained = open.median() >= 0.95 * rate as f64;
        let ratio = if sustained { p99 as f64 / p50 as f64 } else { f64::NAN };
        let large = Arc::new(cluster.target(Api::Embedded, 32, MIB)?);
        large.fill().await?;
        let megabytes = put(&large, &self.load(8)).await?.median() * MIB as f64 / 1e6;
        cluster.stop().await?;
        let disk = sequential_bandwidth(dir)? / 1e6;
        Ok(vec![
            at_most(
                "open loop at 80 % of the peak of 100 callers: p99 ÷ p50 (NaN: the rate was not sustained)",
                ratio,
                5.0,
            ),
            at_least(
                "values of 1 MiB: bytes written ÷ (disk's sequential bandwidth ÷ 3 nodes)",
                megabytes / (disk / 3.0),
                0.6,
            ),
        ])
    }

    /// Writes random keys of a file store, and of one with ten times as many keys.
    fn keys(&self, dir: &Path) -> Result<Vec<Row>> {
        let mut rates = Vec::new();
        for keys in [self.keys, self.keys * 10] {
            let store_dir = dir.join(keys.to_string());
            let store = FileKvStore::open(&store_dir)?;
            let value = bytes::Bytes::from(vec![7; 64]);
            let mut pairs = (0..keys).map(|key| Ok((key_of(key), value.clone())));
            store.replace_all(&mut pairs)?;
            let mut random = fastrand::Rng::with_seed(1);
            let mut round = || -> Result<f64> {
                let (started, mut written) = (Instant::now(), 0);
                while started.elapsed() < self.round() {
                    let mut batch = WriteBatch::new();
                    for _ in 0..BATCH {
                        batch.put(key_of(random.u64(..keys)), value.clone());
                    }
                    store.write(batch)?;
                    written += BATCH;
                }
                Ok(written as f64 / started.elapsed().as_secs_f64())
            };
            round()?;
            rates.push(Spread::of([round()?, round()?, round()?]).unwrap_or_default().median);
            drop(store);
            std::fs::remove_dir_all(&store_dir)?;
        }
        Ok(vec![at_least(
            &format!("file key-value store: writes with {} keys ÷ with {}", self.keys * 10, self.keys),
            rates[1] / rates[0],
            0.85,
        )])
    }
}

async fn put(target: &Arc<Target>, load: &Load) -> Result<Figures> {
    Ok(target.run(Work::Put, load).await?.named("embedded", "put"))
}

/// Bytes per second of one sequential write of 512 MiB and its sync.
fn sequential_bandwidth(dir: &Path) -> Result<f64> {
    use std::io::Write as _;
    const BYTES: usize = 512 * MIB;
    let path = dir.join("bandwidth");
    let mut file = std::fs::File::create(&path)?;
    let piece = vec![1; MIB];
    let started = Instant::now();
    for _ in 0..BYTES / MIB {
        file.write_all(&piece)?;
    }
    file.sync_data()?;
    let rate = BYTES as f64 / started.elapsed().as_secs_f64();
    std::fs::remove_file(&path)?;
    Ok(rate)
}
