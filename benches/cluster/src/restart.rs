//! One node on each storage engine: a restart after `kill -9` just after a snapshot, compared with a clean restart.

use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use d_engine_harness::processes::log_tails;
use three_nodes::Result;

use crate::processes::{Binary, Processes};
use crate::repair::QUIET;
use crate::report::stated;
use crate::writes::{self, key, value};

/// The number of keys that are compared after each restart.
const CHECKED_KEYS: u64 = 200;

#[derive(Debug, Args)]
pub(crate) struct Restart {
    /// Keeps the node's data below this directory; its disk is measured
    #[arg(long)]
    dir: PathBuf,
    #[command(flatten)]
    binary: Binary,
    /// Storage engines, measured one after the other; the binary must include them
    #[arg(long, value_delimiter = ',', default_value = "file,redb")]
    engines: Vec<String>,
    /// Number of keys
    #[arg(long, default_value_t = 1 << 20, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Bytes of each value
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=8192))]
    value_bytes: u32,
}

impl Restart {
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
        let setting = format!("storage.engine={engine}");
        let settings = [QUIET, &[&setting, "limits.request_timeout_ms=60000"]].concat();
        let mut node = Processes::start(&self.binary.path()?, dir, 1, &settings).await?;
        let started = Instant::now();
        writes::fill(&node.client, self.keys, self.value_bytes as usize).await?;
        show(
            &format!("loading {} values of {} bytes, s", self.keys, self.value_bytes),
            started.elapsed().as_secs_f64(),
        );
        node.snapshot(1).await?;

        let started = Instant::now();
        node.shut_down().await?;
        show("clean stop, s", started.elapsed().as_secs_f64());
        let clean = self.restart(&mut node, &settings, self.keys - 1).await?;
        show("clean restart, s", clean);

        // This write makes the files of the clean stop older than the snapshot.
        node.client.put(key(self.keys), value(self.keys, self.value_bytes as usize)).await?;
        let started = Instant::now();
        node.snapshot(1).await?;
        show("snapshot, s", started.elapsed().as_secs_f64());
        node.nodes.kill(1)?;
        let crashed = self.restart(&mut node, &settings, self.keys).await?;
        show("restart after kill -9, s", crashed);
        show("    ÷ clean restart", crashed / clean);
        Ok(node.nodes.kill(1)?)
    }

    /// Returns the seconds from the start of the process until the key `last` has been read.
    async fn restart(&self, node: &mut Processes, settings: &[&str], last: u64) -> Result<f64> {
        // The old client would add its reconnection delay.
        node.client = node.client_of(1)?;
        let started = Instant::now();
        node.start_node(1, settings)?;
        node.wait_until(1, "leads", |status| status.leader.is_some()).await?;
        self.check(node, last).await?;
        let seconds = started.elapsed().as_secs_f64();
        for number in (0..CHECKED_KEYS).map(|n| n * last / CHECKED_KEYS) {
            self.check(node, number).await?;
        }
        Ok(seconds)
    }

    async fn check(&self, node: &Processes, number: u64) -> Result<()> {
        Ok(writes::verify(node.client.clone(), number, self.value_bytes as usize).await?)
    }
}
