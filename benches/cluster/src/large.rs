//! One node whose data is larger than its memory limit, on each backend: loading, throughput, and recovery from `kill -9`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Args;
use d_engine::Client;
use d_engine_harness::load::Load;
use d_engine_harness::processes::log_tails;
use three_nodes::Result;

use crate::processes::{Binary, Processes};
use crate::report::{mib, stated};
use crate::restart::Stored;
use crate::writes::{self, key, value};

#[derive(Debug, Args)]
pub(crate) struct Large {
    /// Keeps the node's data below this directory; its disk is measured
    #[arg(long)]
    dir: PathBuf,
    #[command(flatten)]
    binary: Binary,
    /// Backends, measured one after the other; the binary must include them
    #[arg(long, value_delimiter = ',', default_value = "redb")]
    engines: Vec<String>,
    /// MiB of incompressible values
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u64).range(1..))]
    data_mib: u64,
    /// The node's memory limit in MiB (`ulimit -d`, which does not count the page cache)
    #[arg(long, default_value_t = 1024)]
    memory_mib: u64,
    /// Bytes of each value
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=8192))]
    value_bytes: u32,
    /// Seconds of each round
    #[arg(long, default_value_t = 2.0, value_parser = crate::seconds)]
    seconds: f64,
}

impl Large {
    pub(crate) async fn measure(&self) -> Result<()> {
        for engine in &self.engines {
            let dir = tempfile::tempdir_in(&self.dir)?;
            let measured = self.measure_engine(engine, dir.path()).await;
            measured.map_err(|why| format!("{engine}: {why}{}", log_tails(dir.path())))?;
        }
        Ok(())
    }

    async fn measure_engine(&self, engine: &str, dir: &Path) -> Result<()> {
        let show = |what: &str, figure: f64| println!("{}", stated(&format!("{engine}: {what}"), figure));
        let value_bytes = self.value_bytes as usize;
        let keys = (self.data_mib << 20).div_ceil(self.value_bytes.into());
        let mut node = Processes::new(&self.binary.path()?, dir, 1)?;
        self.start(&mut node, engine).await?;

        let started = Instant::now();
        let mut longest = Duration::ZERO;
        tokio::select! {
            filled = writes::fill(&node.client, keys, value_bytes) => filled?,
            probed = probe(&node.client, &mut longest) => probed?,
        }
        let loaded = format!("loading {} MiB in {keys} keys, MiB/s", self.data_mib);
        show(&loaded, self.data_mib as f64 / started.elapsed().as_secs_f64());
        show("    longest wait of a concurrent put, s", longest.as_secs_f64());

        for (work, clients) in [("get", 100), ("put", 1), ("put", 100)] {
            let client = node.client.clone();
            let load = Load { clients, rate: None, round: Duration::from_secs_f64(self.seconds), rounds: 1 };
            let figures = load.run(move |random| call(client.clone(), work == "put", random % keys, value_bytes));
            let figures = figures.await?;
            if let Some(error) = figures.first_error() {
                return Err(format!("a {work} failed: {error}").into());
            }
            show(&format!("{work} of random keys, {clients} in flight, requests/s"), figures.median());
            show("    99th percentile, ms", figures.latencies_ns().1 as f64 / 1e6);
        }
        show(&format!("resident MiB, with a limit of {}", self.memory_mib), mib(node.usage(1)?.resident_bytes));

        // The last write before the kill adds a key, so that its loss would be noticed.
        call(node.client.clone(), true, keys, value_bytes).await?;
        let stored = Stored::on(&node, 1, keys + 1, value_bytes).await?;
        node.nodes.kill(1)?;
        let started = Instant::now();
        self.start(&mut node, engine).await?;
        let seconds = stored.seconds_until_served(&node, 1, started).await?;
        show("seconds from a restart after kill -9 to the first read", seconds);
        node.shut_down().await
    }

    async fn start(&self, node: &mut Processes, engine: &str) -> Result<()> {
        let serve = node.nodes.serve(&self.binary.path()?, 1, false);
        let mut limited = Command::new("sh");
        limited.arg("-c").arg(format!(r#"ulimit -d {} && exec "$0" "$@""#, self.memory_mib << 10));
        limited.arg(serve.get_program()).args(serve.get_args()).args(["--engine", engine]);
        // A long pause should appear in the figures instead of ending the run.
        limited.args(["--set", "limits.request_timeout_ms=60000"]);
        node.nodes.start(1, limited)?;
        node.wait_until(1, "leads", |status| status.leader.is_some()).await.map(drop)
    }
}

/// Writes a small key ten times per second until a write fails, and records the longest wait.
async fn probe(client: &Client, longest: &mut Duration) -> Result<()> {
    loop {
        let started = Instant::now();
        client.put("probe", "").await?;
        *longest = started.elapsed().max(*longest);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Writes the value of a key again, or reads and verifies it.
async fn call(client: Client, is_put: bool, number: u64, value_bytes: usize) -> std::result::Result<(), String> {
    if is_put {
        return client.put(key(number), value(number, value_bytes)).await.map(drop).map_err(|error| error.to_string());
    }
    writes::verify(client, number, value_bytes).await
}
