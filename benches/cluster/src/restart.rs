//! The time from the start of a stopped or killed node until it serves its data again.

use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use d_engine_harness::processes::log_tails;
use three_nodes::Result;

use crate::processes::{Binary, Processes};
use crate::report::stated;
use crate::writes::{self, key, value};

/// The number of keys that are compared after each restart.
const CHECKED_KEYS: u64 = 2000;
/// Nothing runs in the background except the snapshots that the benchmark requests.
const QUIET: &[&str] = &[
    "repair.check_interval_ms=0",
    "repair.scrub_interval_ms=0",
    "snapshot.entries=1000000000",
    "snapshot.bytes=1099511627776",
];

#[derive(Debug, Args)]
pub(crate) struct Restart {
    /// Keeps the node's data below this directory; its disk is measured
    #[arg(long)]
    dir: PathBuf,
    #[command(flatten)]
    binary: Binary,
    /// Backends, measured one after the other; the binary must include them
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
        let value_bytes = self.value_bytes as usize;
        let setting = format!("storage.engine={engine}");
        let settings = [QUIET, &[&setting, "limits.request_timeout_ms=60000"]].concat();
        let mut node = Processes::start(&self.binary.path()?, dir, 1, &settings).await?;
        let started = Instant::now();
        writes::fill(&node.client, self.keys, value_bytes).await?;
        show(
            &format!("loading {} values of {} bytes, s", self.keys, self.value_bytes),
            started.elapsed().as_secs_f64(),
        );
        node.snapshot(1).await?;

        let stored = Stored::on(&node, 1, self.keys, value_bytes).await?;
        let started = Instant::now();
        node.shut_down().await?;
        show("clean stop, s", started.elapsed().as_secs_f64());
        let clean = restart(&mut node, 1, &settings, &stored).await?;
        show("clean restart, s", clean);

        // This write makes the files of the clean stop older than the snapshot.
        node.client.put(key(self.keys), value(self.keys, value_bytes)).await?;
        let started = Instant::now();
        node.snapshot(1).await?;
        show("snapshot, s", started.elapsed().as_secs_f64());
        let stored = Stored::on(&node, 1, self.keys + 1, value_bytes).await?;
        node.nodes.kill(1)?;
        let crashed = restart(&mut node, 1, &settings, &stored).await?;
        show("restart after kill -9, s", crashed);
        show("    ÷ clean restart", crashed / clean);
        Ok(node.nodes.kill(1)?)
    }
}

async fn restart(cluster: &mut Processes, id: u64, settings: &[&str], stored: &Stored) -> Result<f64> {
    // The old client would add its reconnection delay.
    cluster.client = cluster.client_of(id)?;
    let started = Instant::now();
    cluster.start_node(id, settings)?;
    stored.seconds_until_served(cluster, id, started).await
}

/// What a node must still have after a restart: the log up to `commit`, and the keys of [`writes::fill`].
pub(crate) struct Stored {
    commit: u64,
    keys: u64,
    value_bytes: usize,
}

impl Stored {
    /// Reads the commit index from the leader, which must still be running.
    pub(crate) async fn on(cluster: &Processes, leader: u64, keys: u64, value_bytes: usize) -> Result<Self> {
        Ok(Self { commit: cluster.status(leader).await?.commit, keys, value_bytes })
    }

    /// Returns the seconds from `started` until the last key has been read from node `id`. Then verifies a sample of the others.
    pub(crate) async fn seconds_until_served(&self, cluster: &Processes, id: u64, started: Instant) -> Result<f64> {
        cluster
            .wait_until(id, "has applied its log", |status| status.applied >= self.commit && status.leader.is_some())
            .await?;
        let client = cluster.client_of(id)?;
        if let Some(last) = self.keys.checked_sub(1) {
            writes::verify(client.clone(), last, self.value_bytes).await?;
        }
        let seconds = started.elapsed().as_secs_f64();
        let checked = self.keys.min(CHECKED_KEYS);
        for number in (0..checked).map(|n| n * self.keys / checked) {
            writes::verify(client.clone(), number, self.value_bytes).await?;
        }
        Ok(seconds)
    }
}
