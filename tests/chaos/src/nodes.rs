//! The nodes: processes of `d-engine serve`. Each is reached through two proxies: peers connect to the advertised address, which
//! faults change, and clients to one that stays.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use d_engine_harness::processes::{LocalCluster, free_ports};
use tokio::task::AbortHandle;

use crate::network::{Callers, Id, Network};
use crate::node_logs::NodeLogs;
use crate::security::{Caller, Certificates};
use crate::shim::{Switch, Switches};

/// Frequent snapshots and purges, so that replicas that were away need a snapshot.
const SETTINGS: &[&str] = &[
    "limits.request_timeout_ms=2000",
    "snapshot.entries=20000",
    "snapshot.max_entries_behind=50000",
    "snapshot.compression=lz4",
    "storage.segment_bytes_max=1048576",
    "storage.tail_bytes=262144",
];

/// Frequent checks. Repairs are on, so that a needless one is noticed.
const UPKEEP: &[&str] = &[
    "repair.check_interval_ms=1000",
    "repair.scrub_interval_ms=2000",
    "repair.automatic=true",
    "repair.max_per_hour=0",
];

/// In addition where the contents of snapshots are under test: an empty replica soon needs one.
const SNAPSHOTS_FOR_ALL: &[&str] = &["snapshot.entries=1000", "snapshot.max_entries_behind=500"];

/// Returns the flags of `serve` for an engine, whose name may end with `+checkpoints`.
pub(crate) fn engine_flags(engine: &str) -> Vec<String> {
    match engine.strip_suffix("+checkpoints") {
        Some(engine) => vec![format!("--engine={engine}"), "--set=snapshot.checkpoints=true".to_owned()],
        None => vec![format!("--engine={engine}")],
    }
}

/// Loopback as a number, and as a name that every machine resolves.
pub(crate) const LOOPBACK_IP: &str = "127.0.0.1";
pub(crate) const LOOPBACK_NAME: &str = "localhost";

pub(crate) struct Nodes {
    pub(crate) processes: LocalCluster,
    proxies: BTreeMap<Id, Proxies>,
    programs: BTreeMap<Id, PathBuf>,
    settings: Vec<&'static str>,
    /// The settings of checks and repairs.
    pub(crate) upkeep: Vec<String>,
    /// The leader priority of each node, unless it is the default.
    pub(crate) priorities: BTreeMap<Id, u8>,
    pub(crate) logs: NodeLogs,
    /// One name for each occurrence of something that the report has yet to count.
    pub(crate) counts: Vec<String>,
    /// `None`: the nodes speak without TLS.
    pub(crate) certificates: Option<Certificates>,
    /// Where each node serves the etcd API, if it does. No fault cuts clients off, so there is no proxy.
    etcd: BTreeMap<Id, String>,
    switches: BTreeMap<Id, Switches>,
    /// The memory limit of each node, in MiB.
    pub(crate) memory_mib: Option<u64>,
    /// The storage engine, unless it is the default.
    pub(crate) engine: Option<String>,
    /// The version of the bank that each node runs from its next start on, if the program is `chaos-bank`.
    pub(crate) bank_versions: BTreeMap<Id, u32>,
    /// Highest resident memory of a node since this was last reset, in bytes.
    pub(crate) resident_max: u64,
}

struct Proxies {
    /// The address for clients.
    clients: String,
    /// Ends the proxy at the advertised address, if there is one.
    advertised: Option<AbortHandle>,
}

impl Nodes {
    /// Without a network the nodes have no proxies, whose lookups in /proc are too slow for many clusters at once.
    pub(crate) async fn new(
        count: u64,
        program: &Path,
        directory: &Path,
        mut network: Option<&mut Network>,
    ) -> Result<Self, String> {
        let mut processes = LocalCluster::new(directory, count as usize)?;
        let mut proxies = BTreeMap::new();
        let mut switches = BTreeMap::new();
        for id in processes.ids() {
            let created = Switches::create(directory.join(format!("switches-{id}")));
            switches.insert(id, created.map_err(|error| format!("cannot create the switches of node {id}: {error}"))?);
            let Some(network) = network.as_deref_mut() else {
                proxies.insert(id, Proxies { clients: processes.address(id).to_owned(), advertised: None });
                continue;
            };
            let (clients, _) = new_proxy(network, Callers::Clients, id, LOOPBACK_IP, processes.address(id)).await?;
            let (address, advertised) =
                new_proxy(network, Callers::Any, id, LOOPBACK_IP, processes.address(id)).await?;
            processes.advertise(id, address);
            proxies.insert(id, Proxies { clients, advertised: Some(advertised) });
        }
        let programs = processes.ids().into_iter().map(|id| (id, program.to_owned())).collect();
        Ok(Self {
            processes,
            proxies,
            programs,
            settings: SETTINGS.to_vec(),
            upkeep: UPKEEP.iter().map(|setting| (*setting).to_owned()).collect(),
            priorities: BTreeMap::new(),
            logs: NodeLogs::default(),
            counts: Vec::new(),
            certificates: None,
            etcd: BTreeMap::new(),
            switches,
            memory_mib: None,
            engine: None,
            bank_versions: BTreeMap::new(),
            resident_max: 0,
        })
    }

    /// Lets every node make snapshots so often that no other one catches up without.
    pub(crate) fn need_snapshots(&mut self) {
        self.settings.extend(SNAPSHOTS_FOR_ALL);
    }

    /// Leaves all settings except these at their defaults.
    pub(crate) fn replace_settings(&mut self, settings: &[&'static str]) {
        self.settings = settings.to_vec();
        self.upkeep.clear();
    }

    /// Lets every node serve the etcd API from its next start on.
    pub(crate) fn serve_etcd(&mut self) -> Result<(), String> {
        let addresses = free_ports(self.proxies.len())?.into_iter().map(|port| format!("{LOOPBACK_IP}:{port}"));
        self.etcd = self.ids().into_iter().zip(addresses).collect();
        Ok(())
    }

    pub(crate) fn etcd_addresses(&self) -> Vec<String> {
        self.etcd.values().cloned().collect()
    }

    /// A caller that the nodes accept, without a token.
    pub(crate) fn caller(&self) -> Caller {
        self.certificates.as_ref().map(Certificates::caller).unwrap_or_default()
    }

    pub(crate) fn program(&self, id: Id) -> &Path {
        &self.programs[&id]
    }

    pub(crate) fn sets_checkpoints(&self) -> bool {
        self.engine.as_ref().is_some_and(|engine| engine.ends_with("+checkpoints"))
    }

    /// Sets the program that a node runs from its next start on.
    pub(crate) fn set_program(&mut self, id: Id, program: &Path) {
        self.programs.insert(id, program.to_owned());
    }

    pub(crate) fn ids(&self) -> Vec<Id> {
        self.processes.ids()
    }

    /// The addresses for clients.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.proxies.values().map(|proxies| proxies.clients.clone()).collect()
    }

    /// The address of one node for clients.
    pub(crate) fn address(&self, id: Id) -> &str {
        &self.proxies[&id].clients
    }

    /// Gives a node that is down another address for its peers, at `host`. Nothing listens at the old one any more.
    pub(crate) async fn relocate(&mut self, id: Id, host: &str, network: &mut Network) -> Result<(), String> {
        let (address, advertised) = new_proxy(network, Callers::Any, id, host, self.processes.address(id)).await?;
        self.processes.advertise(id, address);
        if let Some(old) = self.proxies.get_mut(&id).and_then(|proxies| proxies.advertised.replace(advertised)) {
            old.abort();
        }
        Ok(())
    }

    /// Sets how long each name lookup of the nodes takes.
    pub(crate) fn delay_lookups(&self, delay: Duration) -> Result<(), String> {
        let written = self.switches.values().try_for_each(|switches| switches.set_delay(Switch::LookupDelay, delay));
        written.map_err(|error| format!("lookups cannot be delayed: {error}"))
    }

    /// Sets how long each fsync of these nodes takes, including those in progress.
    pub(crate) fn delay_fsyncs(&self, nodes: &[Id], delay: Duration) -> Result<(), String> {
        let written = nodes.iter().try_for_each(|id| self.switches[id].set_delay(Switch::FsyncDelay, delay));
        written.map_err(|error| format!("fsyncs cannot be delayed: {error}"))
    }

    /// Starts a node unless it runs. With `join` its directory is empty, and it waits until it is added to the cluster.
    pub(crate) fn start(&mut self, id: Id, join: bool, network: &Network) -> Result<(), String> {
        let mut command = self.processes.serve(self.program(id), id, join);
        if let Some(mib) = self.memory_mib {
            command = with_memory_limit(&command, mib);
        }
        self.switches[&id].preload(&mut command, &self.processes.data(id));
        command.args(["--log", "info"]).args(self.settings.iter().flat_map(|setting| ["--set", setting]));
        let priority = self.priorities.get(&id).map(|priority| format!("raft.leader_priority={priority}"));
        command.args(self.upkeep.iter().chain(&priority).flat_map(|setting| ["--set", setting]));
        if let Some(certificates) = &self.certificates {
            certificates.add_flags(&mut command);
        }
        if let Some(address) = self.etcd.get(&id) {
            command.args(["--etcd-listen", address]);
        }
        command.args(self.engine.iter().flat_map(|engine| engine_flags(engine)));
        if let Some(version) = self.bank_versions.get(&id) {
            command.env("BANK_BUILD", id.to_string()).env("BANK_VERSION", version.to_string());
        }
        self.processes.start(id, command)?;
        if let Some(pid) = self.processes.process(id).and_then(|process| process.pid()) {
            network.runs_as(id, pid);
        }
        Ok(())
    }

    /// Leaves a node no free file descriptor, or restores its limit.
    pub(crate) fn starve(&self, id: Id, starve: bool) -> Result<(), String> {
        let limited = self.processes.process(id).map_or(Ok(()), |process| process.starve(starve));
        limited.map_err(|error| format!("the file descriptors of node {id} cannot be limited: {error}"))
    }

    /// Fails if a node has ended that was not killed; notes how much memory the others use.
    pub(crate) fn check(&mut self) -> Result<(), String> {
        let resident = self.processes.usage().into_values().map(|usage| usage.resident_bytes);
        self.resident_max = resident.fold(self.resident_max, u64::max);
        self.processes.check()
    }

    /// Reads what the nodes have logged, and returns the position after it.
    pub(crate) fn read_logs(&mut self) -> usize {
        self.logs.read(&self.processes)
    }

    /// The same, but fails at a false alarm.
    pub(crate) fn check_logs(&mut self) -> Result<usize, String> {
        let position = self.read_logs();
        self.logs.false_alarms().into_iter().next().map_or(Ok(position), Err)
    }

    /// How many snapshots a node has installed, according to its log.
    pub(crate) fn installs(&self, id: Id) -> usize {
        String::from_utf8_lossy(&fs::read(self.processes.log(id)).unwrap_or_default())
            .matches("snapshot is installed")
            .count()
    }

    /// Lines of the logs that report a panic, a failed allocation or another abort.
    pub(crate) fn panics(&self) -> Vec<String> {
        let mut found = Vec::new();
        for id in self.ids() {
            let log = fs::read(self.processes.log(id)).unwrap_or_default();
            let text = String::from_utf8_lossy(&log);
            let is_fatal = |line: &&str| {
                line.contains("panicked at")
                    || line.starts_with("memory allocation of")
                    || line.starts_with("fatal runtime error")
            };
            found.extend(text.lines().filter(is_fatal).map(|line| format!("node {id}: {line}")));
        }
        found
    }
}

/// Whether the newest snapshot in a data directory is a local one.
pub(crate) fn has_local_snapshot(data: &Path) -> bool {
    let entries = fs::read_dir(data.join("snapshots")).into_iter().flatten().flatten();
    let kept = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with('0'));
    kept.map(|entry| entry.path()).max().is_some_and(|newest| d_engine_core::snapshot::local::is_in(&newest))
}

/// The same command with `RLIMIT_DATA` set from its start, and without core dumps.
pub(crate) fn with_memory_limit(command: &Command, mib: u64) -> Command {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!(r#"ulimit -c 0 && ulimit -d {} && exec "$0" "$@""#, mib << 10));
    shell.arg(command.get_program()).args(command.get_args());
    shell
}

/// A new address at `host` that leads to `node`, which listens on `address`, until the handle is aborted.
async fn new_proxy(
    network: &mut Network,
    callers: Callers,
    node: Id,
    host: &str,
    address: &str,
) -> Result<(String, AbortHandle), String> {
    let port = free_ports(1)?[0];
    let proxy = network.forward(port, callers, node, address.to_owned()).await;
    Ok((format!("{host}:{port}"), proxy.map_err(|error| format!("port {port} cannot be listened on: {error}"))?))
}
