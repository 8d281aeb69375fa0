//! Three nodes with limited memory and disks, and the checks that run while a phase waits for them.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::pin::pin;
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use d_engine_net::{CheckVerdict, NodeStatus};
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use super::progress::{Machine, Requests, TICK, WorkClock};
use super::{documents, inventory};
use crate::faults::Cluster;
use crate::network::{Id, Network};
use crate::nodes::{Nodes, with_memory_limit};
use crate::tmpfs::Tmpfs;

/// The nodes scale their other buffers to the memory limit.
pub(super) const CACHE_SETTING: &str = "storage.cache_bytes=8MiB";
const SETTINGS: [&str; 6] = [
    CACHE_SETTING,
    // One transaction can touch more data than fits in memory.
    "limits.max_txn_ops=16384",
    // On a busy machine, shorter timeouts would fill the log with retries.
    "limits.request_timeout_ms=30000",
    // The phases request their own checks.
    "repair.check_interval_ms=0",
    "repair.scrub_bytes_per_s=1GiB",
    "snapshot.transfer_bytes_per_s=256MiB",
];
/// The slowest rate at which a job without visible progress, such as a rebuild, may go through the data.
const BYTES_PER_S_MIN: u64 = 5 << 20;
/// The disks are in memory, so the run fails before it leaves the host less than this.
const HOST_AVAILABLE_KIB_MIN: u64 = 2 << 20;
/// A panic message can contain the whole database.
const QUOTE_LEN_MAX: usize = 400;

#[derive(Clone)]
pub(super) struct Setup {
    pub(super) program: PathBuf,
    pub(super) engine: String,
    pub(super) machine: Machine,
    pub(super) memory_mib: u64,
    /// The largest size of the keys, values and history.
    pub(super) data_bytes: u64,
}

impl Setup {
    /// `ulimit -d` also counts the thread stacks and buffers that RocksDB and sled reserve without touching them.
    fn ulimit_mib(&self) -> u64 {
        self.memory_mib + if self.engine.starts_with("redb") { 0 } else { 48 }
    }

    /// What a settled node uses, plus room for the snapshot that it writes or receives.
    pub(super) fn disk_bytes(&self) -> u64 {
        settled_disk_bytes(self.data_bytes) + self.data_bytes
    }
}

/// The bounds of `docs/limits.md` with the default settings.
pub(super) fn settled_disk_bytes(data_bytes: u64) -> u64 {
    let log = 2 * data_bytes.max(256 << 20) + 2 * (64 << 20);
    let store_and_snapshots = 6 * data_bytes + (32 << 20);
    let margin = 320 << 20;
    log + store_and_snapshots + margin
}

pub(super) struct Site {
    pub(super) setup: Setup,
    pub(super) directory: PathBuf,
    pub(super) cluster: Cluster,
    /// The requests that show the progress of a phase.
    pub(super) requests: Requests,
    disks: BTreeMap<Id, Tmpfs>,
    /// The process that [`Site::spawn`] started last.
    spawned: Option<u32>,
    clock: WorkClock,
    disk_bytes_max: u64,
}

/// What a phase has used. The sizes are the highest samples of any node.
pub(super) struct Used {
    pub(super) requests: u64,
    pub(super) cpu: Duration,
    pub(super) resident_bytes: u64,
    pub(super) disk_bytes: u64,
}

impl Site {
    pub(super) async fn start(setup: Setup, directory: PathBuf) -> Result<Self, String> {
        let mut nodes = Nodes::new(3, &setup.program, &directory, None).await?;
        nodes.replace_settings(&SETTINGS);
        nodes.engine = Some(setup.engine.clone());
        nodes.memory_mib = Some(setup.ulimit_mib());
        let mut site = Self {
            requests: Requests::new(&nodes.addresses(), setup.machine, Rc::default())?,
            setup,
            directory,
            cluster: Cluster::new(nodes, Network::new())?,
            disks: BTreeMap::new(),
            spawned: None,
            clock: WorkClock::default(),
            disk_bytes_max: 0,
        };
        site.cluster.nodes.ids().into_iter().try_for_each(|id| site.mount_empty_disk(id))?;
        site.cluster.start_all()?;
        Ok(site)
    }

    /// Gives a node that is down a new disk.
    pub(super) fn mount_empty_disk(&mut self, id: Id) -> Result<(), String> {
        self.disks.remove(&id);
        let path = self.cluster.nodes.processes.data(id);
        let failed = |error| format!("cannot mount the disk of node {id}: {error}");
        let disk = fs::create_dir_all(&path).and_then(|()| Tmpfs::mount(path)).map_err(failed)?;
        disk.resize(self.setup.disk_bytes()).map_err(failed)?;
        self.disks.insert(id, disk);
        Ok(())
    }

    /// Starts another command of the binary, with the memory limit of a node.
    pub(super) fn spawn(&mut self, command: &Command) -> Result<Child, String> {
        let mut command = tokio::process::Command::from(with_memory_limit(command, self.setup.ulimit_mib()));
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
        let child =
            command.spawn().map_err(|error| format!("cannot start {}: {error}", self.setup.program.display()))?;
        self.spawned = child.id();
        Ok(child)
    }

    /// Requests to a single node.
    pub(super) fn requests_to(&self, address: &str) -> Result<Requests, String> {
        Requests::new(&[address.to_owned()], self.setup.machine, Rc::clone(&self.requests.progress))
    }

    /// Commits a write, and returns its index and revision. The examples have no revisions.
    pub(super) async fn until_written(&mut self) -> Result<(u64, u64), String> {
        let requests = self.requests.clone();
        if self.setup.machine == Machine::Documents {
            let reply = self.wait("waiting for a write", documents::write(&requests, "written", 1, None)).await?;
            return Ok((reply.at.index, 0));
        }
        if self.setup.machine == Machine::Inventory {
            return Ok((self.wait("waiting for a write", inventory::touch(&requests)).await?.at.index, 0));
        }
        let put = self.wait("waiting for a write", requests.send(|| requests.client.put("written", ""))).await?;
        Ok((put.index, put.revision))
    }

    /// Waits until every node has applied a new write, and returns the revision of that write.
    pub(super) async fn until_caught_up(&mut self) -> Result<u64, String> {
        let (index, revision) = self.until_written().await?;
        for id in self.cluster.nodes.ids() {
            let mut applied = 0;
            // Each applied entry is progress.
            while applied < index {
                let what = format!("waiting for node {id} to apply entry {index}");
                applied = self.until_status(&what, id, |status| status.applied > applied).await?.applied;
            }
        }
        Ok(revision)
    }

    pub(super) async fn until_status(
        &mut self,
        what: &str,
        id: Id,
        is_reached: impl Fn(&NodeStatus) -> bool,
    ) -> Result<NodeStatus, String> {
        let client = self.cluster.client.clone();
        let address = self.cluster.nodes.address(id).to_owned();
        let poll = async {
            loop {
                match client.status_of(&address).await {
                    Ok(status) if status.has_failed() => {
                        return Err(format!("node {id} has stopped: {}", status.failure.unwrap_or_default()));
                    }
                    Ok(status) if is_reached(&status) => return Ok(status),
                    _ => sleep(TICK).await,
                }
            }
        };
        self.wait(what, poll).await
    }

    pub(super) async fn compare_replicas(&mut self) -> Result<(), String> {
        let requests = self.requests.clone();
        let compare = async {
            loop {
                let check = requests.insist(|| requests.client.verify()).await;
                match check.verdict {
                    CheckVerdict::Equal => return Ok(()),
                    // A replica has responded too late, which says nothing about its state.
                    CheckVerdict::Incomplete => sleep(TICK).await,
                    _ => return Err(check.to_string()),
                }
            }
        };
        self.wait("comparing the replicas", compare).await
    }

    /// Waits for `work`. Fails if a node exits, panics or reports damage, or if the work makes no progress.
    pub(super) async fn wait<T>(
        &mut self,
        what: &str,
        work: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        let limit = Duration::from_secs(self.setup.data_bytes / BYTES_PER_S_MIN);
        let mut work = pin!(work);
        let mut stalled = Duration::ZERO;
        while stalled < limit {
            let requests = self.requests.progress.requests.get();
            let result = timeout(TICK, &mut work).await;
            self.check().map_err(|why| format!("{what}: {why}"))?;
            let pids: Vec<u32> = self.cluster.nodes.processes.pids().into_values().chain(self.spawned).collect();
            stalled += self.clock.tick(&pids);
            match result {
                Ok(result) => return result.map_err(|why| format!("{what}: {why:.QUOTE_LEN_MAX$}")),
                Err(_) if self.requests.progress.requests.get() > requests => stalled = Duration::ZERO,
                Err(_) => {}
            }
        }
        Err(format!("{what}: no progress for {} s; {}", limit.as_secs(), self.describe().await))
    }

    fn check(&mut self) -> Result<(), String> {
        let used = self.disks.values().filter_map(|disk| disk.used_bytes().ok());
        self.disk_bytes_max = used.fold(self.disk_bytes_max, u64::max);
        let nodes = &mut self.cluster.nodes;
        let failures = nodes.check().err().into_iter().chain(nodes.panics()).chain(nodes.check_logs().err());
        let failures: Vec<String> = failures.take(4).map(|line| format!("{line:.QUOTE_LEN_MAX$}")).collect();
        if !failures.is_empty() {
            return Err(failures.join("; "));
        }
        if host_available_kib().is_some_and(|kib| kib < HOST_AVAILABLE_KIB_MIN) {
            return Err("this machine has too little memory for the disks; lower --memory-mib".to_owned());
        }
        Ok(())
    }

    async fn describe(&self) -> String {
        let nodes = self.cluster.statuses().await.into_iter().map(|(id, status)| match status {
            Ok(NodeStatus { role, applied, last, failure, .. }) => {
                let failure = failure.map(|why| format!(", {why:.QUOTE_LEN_MAX$}")).unwrap_or_default();
                format!("node {id}: {role}, applied {applied} of {last}{failure}")
            }
            Err(why) => format!("node {id}: {why}"),
        });
        let error = self.requests.progress.error.take().map(|error| format!("last error: {error}"));
        nodes.chain(error).collect::<Vec<_>>().join("; ")
    }

    /// Waits until no node uses more than `bytes` of its disk.
    pub(super) async fn until_disks_hold(&mut self, bytes: u64) -> Result<(), String> {
        let disks = std::mem::take(&mut self.disks);
        let poll = async {
            for disk in disks.values() {
                while disk.used_bytes().map_err(|error| error.to_string())? > bytes {
                    sleep(TICK).await;
                }
            }
            Ok(())
        };
        let result = self.wait(&format!("waiting for each node to shrink to {} MiB", bytes >> 20), poll).await;
        self.disks = disks;
        result
    }

    /// Returns what was used since the last call.
    pub(super) fn take_usage(&mut self) -> Used {
        Used {
            requests: self.requests.progress.requests.take(),
            cpu: std::mem::take(&mut self.clock.cpu),
            resident_bytes: std::mem::take(&mut self.cluster.nodes.resident_max),
            disk_bytes: std::mem::take(&mut self.disk_bytes_max),
        }
    }
}

fn host_available_kib() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    text.split_once("MemAvailable:")?.1.split_whitespace().next()?.parse().ok()
}
