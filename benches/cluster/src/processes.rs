//! A cluster of `d-engine serve` processes, for figures that must not include the load: a node's own processor time and memory,
//! restarts, lost disks.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use d_engine::cluster::NodeStatus;
use d_engine::{Client, ClientOptions};
use d_engine_harness::processes::{LocalCluster, Usage};
use three_nodes::Result;
use tokio::time::{sleep, timeout};

/// How long a node may take for any step; a step takes a few seconds on an idle machine.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The binary whose nodes are measured.
#[derive(Debug, Clone, Args)]
pub(crate) struct Binary {
    /// The d-engine binary; by default the one in the directory of this program
    #[arg(long, visible_alias = "binary")]
    program: Option<PathBuf>,
}

impl Binary {
    pub(crate) fn path(&self) -> Result<PathBuf> {
        let program = match &self.program {
            Some(program) => program.clone(),
            None => std::env::current_exe()?.with_file_name("d-engine"),
        };
        if program.is_file() { Ok(program) } else { Err(format!("{} does not exist", program.display()).into()) }
    }
}

/// The two programs of a comparison with etcd, and the place of their data.
#[derive(Debug, Args)]
pub(crate) struct Rivals {
    /// Keeps the nodes' data below this directory
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    pub(crate) dir: PathBuf,
    #[command(flatten)]
    pub(crate) binary: Binary,
    /// The etcd binary
    #[arg(long, default_value = "etcd")]
    pub(crate) etcd: PathBuf,
}

pub(crate) struct Processes {
    pub(crate) nodes: LocalCluster,
    /// A client that knows all nodes.
    pub(crate) client: Client,
    program: PathBuf,
}

impl Processes {
    /// Starts `count` nodes with their data below `dir`, and waits for a leader. `settings` are `SECTION.KEY=VALUE`.
    pub(crate) async fn start(program: &Path, dir: &Path, count: usize, settings: &[&str]) -> Result<Self> {
        let mut processes = Self::new(program, dir, count)?;
        processes.start_all(settings).await?;
        Ok(processes)
    }

    /// Chooses addresses for `count` nodes, and starts none of them.
    pub(crate) fn new(program: &Path, dir: &Path, count: usize) -> Result<Self> {
        let nodes = LocalCluster::new(dir, count)?;
        let client = client(nodes.addresses())?;
        Ok(Self { nodes, client, program: program.into() })
    }

    pub(crate) async fn start_all(&mut self, settings: &[&str]) -> Result<()> {
        self.nodes.ids().into_iter().try_for_each(|id| self.start_node(id, settings))?;
        self.leader().await.map(drop)
    }

    /// Starts one node.
    pub(crate) fn start_node(&mut self, id: u64, settings: &[&str]) -> Result<()> {
        let mut command = self.nodes.serve(&self.program, id, false);
        command.args(["--log", "info", "--log-json"]).args(settings.iter().flat_map(|setting| ["--set", setting]));
        Ok(self.nodes.start(id, command)?)
    }

    pub(crate) async fn shut_down(&mut self) -> Result<()> {
        Ok(self.nodes.shut_down(STEP_TIMEOUT).await?)
    }

    pub(crate) fn usage(&self, id: u64) -> Result<Usage> {
        let usage = self.nodes.usage().get(&id).copied();
        usage.ok_or_else(|| format!("/proc has no processor time and memory of node {id}").into())
    }

    /// A client that sends its calls to this node.
    pub(crate) fn client_of(&self, id: u64) -> Result<Client> {
        client([self.nodes.address(id)])
    }

    /// The leader, once all running nodes agree on it.
    pub(crate) async fn leader(&mut self) -> Result<u64> {
        let client = &self.client;
        Ok(self.nodes.leader(async |address: &str| status(client, address).await.ok()?.leader).await?)
    }

    pub(crate) async fn status(&self, id: u64) -> Result<NodeStatus> {
        status(&self.client, self.nodes.address(id)).await
    }

    /// Polls the status of a node until `reached`; `what` completes the error "it took too long until node 1 …".
    pub(crate) async fn wait_until(
        &self,
        id: u64,
        what: &str,
        reached: impl Fn(&NodeStatus) -> bool,
    ) -> Result<NodeStatus> {
        let started = Instant::now();
        while started.elapsed() < STEP_TIMEOUT {
            if let Ok(status) = self.status(id).await
                && reached(&status)
            {
                return Ok(status);
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(format!("it took more than {} s until node {id} {what}", STEP_TIMEOUT.as_secs()).into())
    }

    /// Takes a snapshot on a node and waits until its log is purged up to it.
    pub(crate) async fn snapshot(&self, id: u64) -> Result<()> {
        let snapshot = self.client.make_snapshot_of(self.nodes.address(id)).await?;
        self.wait_until(id, "has purged its log", |status| status.purged >= snapshot.index).await.map(drop)
    }
}

/// Waits until the processes together use less than a quarter of a core. Returns false if they are still busy after `limit`.
pub(crate) async fn settle(pids: &[u32], limit: Duration) -> Result<bool> {
    const INTERVAL: Duration = Duration::from_millis(200);
    let started = Instant::now();
    while started.elapsed() < limit {
        let before = cpu_time(pids)?;
        sleep(INTERVAL).await;
        if cpu_time(pids)?.saturating_sub(before) < INTERVAL / 4 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Waits until the processes use less than a quarter of a core, and do not wait for the disk. Returns false after `limit`.
pub(crate) async fn drain(pids: &[u32], limit: Duration) -> Result<bool> {
    const INTERVAL: Duration = Duration::from_millis(20);
    const SAMPLES: u32 = 30;
    let started = Instant::now();
    while started.elapsed() < limit {
        let (before, mut has_waited) = (cpu_time(pids)?, false);
        for _ in 0..SAMPLES {
            sleep(INTERVAL).await;
            has_waited = has_waited || pids.iter().copied().any(waits_for_disk);
        }
        if !has_waited && cpu_time(pids)?.saturating_sub(before) < INTERVAL * SAMPLES / 4 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a thread of the process is in uninterruptible sleep.
fn waits_for_disk(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    stats.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with('D')))
}

/// The total CPU time of the processes since they started.
pub(crate) fn cpu_time(pids: &[u32]) -> Result<Duration> {
    pids.iter().map(|pid| Ok(Usage::of(*pid).ok_or("a node has exited")?.cpu)).sum()
}

fn client<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> Result<Client> {
    let options = ClientOptions::default().timeout(Duration::from_secs(60)).without_session();
    Ok(Client::with_options(addresses, options)?)
}

async fn status(client: &Client, address: &str) -> Result<NodeStatus> {
    Ok(timeout(Duration::from_secs(2), client.status_of(address)).await??)
}
