//! Three processes that serve the etcd API: of d-engine, or of etcd. Both sync every write on a majority.

#![allow(clippy::missing_errors_doc, reason = "every error ends the benchmark")]

mod conditions;
#[cfg(target_os = "linux")]
mod slow_fsyncs;

pub use conditions::Conditions;
use conditions::SlowLink;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use d_engine_etcd::proto::etcdserverpb::kv_client::KvClient;
use d_engine_etcd::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use d_engine_etcd::proto::etcdserverpb::{RangeRequest, StatusRequest};
use d_engine_harness::processes::{LocalCluster, free_ports, log_tails, peers};
use three_nodes::Result;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

const NODES: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Calls in flight while keys or leases are made.
const PREPARE_IN_FLIGHT: usize = 200;

/// Three running servers. They are killed when this is dropped.
pub struct Servers {
    /// Their processes.
    pub nodes: LocalCluster,
    /// In the order of the nodes' ids.
    endpoints: Vec<Endpoint>,
    _links: Vec<SlowLink>,
}

/// The server that is the leader.
pub struct Leader {
    /// Its id in [`Servers::nodes`].
    pub id: u64,
    /// Its etcd API.
    pub endpoint: Endpoint,
    /// The etcd version that it reports.
    pub version: String,
}

impl Servers {
    /// Starts d-engine.
    pub async fn of_d_engine(program: &Path, dir: &Path) -> Result<Self> {
        Self::of_d_engine_under(Conditions::default(), program, dir).await
    }

    /// Starts d-engine on a slow network and slow disks.
    pub async fn of_d_engine_under(conditions: Conditions, program: &Path, dir: &Path) -> Result<Self> {
        Self::start_d_engine(conditions, &[], program, dir).await
    }

    /// Starts d-engine with `settings` of the form `SECTION.KEY=VALUE`.
    pub async fn of_d_engine_with(settings: &[String], program: &Path, dir: &Path) -> Result<Self> {
        Self::start_d_engine(Conditions::default(), settings, program, dir).await
    }

    async fn start_d_engine(conditions: Conditions, settings: &[String], program: &Path, dir: &Path) -> Result<Self> {
        Self::start(conditions, dir, |nodes, id, address| {
            let mut command = nodes.serve(program, id, false);
            command.args(["--etcd-listen", address]).args(settings.iter().flat_map(|setting| ["--set", setting]));
            command
        })
        .await
    }

    /// Starts etcd.
    pub async fn of_etcd(program: &Path, dir: &Path) -> Result<Self> {
        Self::of_etcd_under(Conditions::default(), program, dir).await
    }

    /// Starts etcd on a slow network and slow disks.
    pub async fn of_etcd_under(conditions: Conditions, program: &Path, dir: &Path) -> Result<Self> {
        let started = Self::start(conditions, dir, |nodes, id, address| {
            let (clients, peer) = (format!("http://{address}"), |id| format!("http://{}", nodes.advertised(id)));
            let mut command = Command::new(program);
            command.args(["--name", &id.to_string(), "--data-dir"]).arg(nodes.data(id));
            command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
            command.args(["--listen-peer-urls", &format!("http://{}", nodes.address(id))]);
            command.args(["--initial-advertise-peer-urls", &peer(id)]);
            command.args(["--initial-cluster", &peers(nodes.ids().into_iter().map(|id| (id, peer(id))))]);
            command.args(["--logger", "zap", "--log-outputs", "stderr", "--log-level", "warn"]);
            command.args(["--quota-backend-bytes", "8589934592"]);
            // Variables in the environment are meant for another etcd.
            for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD_")) {
                command.env_remove(name);
            }
            command
        });
        Ok(started.await.map_err(|why| {
            format!("could not start {}: {why}; run .ci/install etcd, and then cargo xtask bench", program.display())
        })?)
    }

    /// Waits until all nodes serve. `command` gets the id of a node and the address for its etcd API.
    async fn start(
        conditions: Conditions,
        dir: &Path,
        command: impl Fn(&LocalCluster, u64, &str) -> Command,
    ) -> Result<Self> {
        let (mut nodes, mut endpoints) = (LocalCluster::new(dir, NODES)?, Vec::new());
        let mut links = Vec::new();
        for id in nodes.ids().into_iter().filter(|_| !conditions.round_trip.is_zero()) {
            let link = SlowLink::to(nodes.address(id).to_owned(), conditions.round_trip)?;
            nodes.advertise(id, link.address.to_string());
            links.push(link);
        }
        for (id, port) in (1..).zip(free_ports(NODES)?) {
            let address = format!("127.0.0.1:{port}");
            let command = command(&nodes, id, &address);
            let started = conditions.with_slow_disk(|| nodes.start(id, command));
            started.map_err(|error| format!("cannot delay fsyncs: {error}"))??;
            endpoints.push(Endpoint::from_shared(format!("http://{address}"))?);
        }
        let started = Instant::now();
        for endpoint in &endpoints {
            let mut client = KvClient::new(with_timeout(endpoint));
            while let Err(status) = client.range(RangeRequest { key: "ready".into(), ..RangeRequest::default() }).await
            {
                if nodes.check().is_err() || started.elapsed() > START_TIMEOUT {
                    return Err(format!("the nodes do not serve: {status}{}", log_tails(dir)).into());
                }
                sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(Self { nodes, endpoints, _links: links })
    }

    /// Asks the servers which of them is the leader.
    pub async fn leader(&self) -> Result<Leader> {
        for (id, endpoint) in (1..).zip(&self.endpoints) {
            let status = MaintenanceClient::new(with_timeout(endpoint)).status(StatusRequest {}).await?.into_inner();
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok(Leader { id, endpoint: endpoint.clone(), version: status.version });
            }
        }
        Err("none of the nodes leads".into())
    }

    /// Returns the etcd API of a server that is not the leader.
    pub async fn follower(&self) -> Result<Endpoint> {
        let after_leader = usize::try_from(self.leader().await?.id)? % NODES;
        Ok(self.endpoints[after_leader].clone())
    }

    /// Divides the numbers `1..=count` among `connections` new connections at most, which go to all nodes in turn.
    pub fn divide(&self, count: u32, connections: usize) -> impl Iterator<Item = (Channel, Vec<u32>)> {
        let shares = (1..=count).take(connections).map(move |first| (first..=count).step_by(connections).collect());
        shares.zip(self.endpoints.iter().cycle()).map(|(share, endpoint)| (endpoint.connect_lazy(), share))
    }

    /// Makes a call to the leader for each of the numbers `1..=count`.
    pub async fn prepare<F>(&self, count: u32, call: impl Fn(Channel, u32) -> F) -> Result<()>
    where
        F: Future<Output = std::result::Result<(), Status>> + Send + 'static,
    {
        let (channel, mut calls) = (with_timeout(&self.leader().await?.endpoint), JoinSet::new());
        for number in 1..=count {
            if calls.len() >= PREPARE_IN_FLIGHT
                && let Some(done) = calls.join_next().await
            {
                done??;
            }
            calls.spawn(call(channel.clone(), number));
        }
        Ok(calls.join_all().await.into_iter().try_for_each(|done| done)?)
    }
}

fn with_timeout(endpoint: &Endpoint) -> Channel {
    endpoint.clone().timeout(Duration::from_secs(10)).connect_lazy()
}

/// Resident memory of all nodes together, in bytes.
pub fn resident_bytes(nodes: &LocalCluster) -> u64 {
    nodes.usage().values().map(|usage| usage.resident_bytes).sum()
}
