//! Runs each kind of bulk work on three nodes, and prints how it delays live requests.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use cluster_bench::servers::Servers;
use d_engine::command::MAX_TXN_OPS;
use d_engine::key_value::{Put, Range, Txn};
use d_engine::{Client, ClientOptions};
use d_engine_etcd::proto::etcdserverpb::lease_client::LeaseClient;
use d_engine_etcd::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use d_engine_etcd::proto::etcdserverpb::{LeaseLeasesRequest, SnapshotRequest};
use three_nodes::Result;
use tokio::process::Command;
use tokio::time::{sleep, sleep_until, timeout};

use super::live::{self, Latencies};
use super::{HOUR, PREFIX, VALUE, key, resumed};
use crate::processes::{STEP_TIMEOUT, settle};
use crate::report::{at_most, stated};

const WORK_TIMEOUT: Duration = Duration::from_secs(900);
const DELAY_MAX_MS: f64 = 500.0;

pub(super) struct Cluster {
    servers: Servers,
    client: Client,
    program: PathBuf,
    dir: PathBuf,
    engine: String,
    /// The number of changes or leases.
    size: u32,
}

impl Cluster {
    pub(super) async fn start(program: PathBuf, dir: &Path, engine: &str, size: u32) -> Result<Self> {
        let servers = Servers::of_d_engine_with(&[format!("storage.engine={engine}")], &program, dir).await?;
        let client = Client::with_options(servers.nodes.addresses(), ClientOptions::default().timeout(STEP_TIMEOUT))?;
        client.keep_history(Some(Duration::ZERO)).await?;
        Ok(Self { servers, client, program, dir: dir.into(), engine: engine.into(), size })
    }

    pub(super) async fn watches(&self) -> Result<()> {
        resumed::write_history(&self.servers, self.size).await?;
        println!("{}", resumed::cpu_row(&self.engine, &self.servers).await?);
        self.measure(&format!("{} resumed watches", resumed::WATCHES), resumed::catch_up(&self.servers)).await
    }

    pub(super) async fn leases(&self, time: Duration) -> Result<()> {
        self.fill(|| 24 * HOUR).await?;
        self.settle().await?;
        let next = self.servers.leader().await?.id % 3 + 1;
        let change = async {
            self.run(&["leader", "transfer", &next.to_string()]).await?;
            sleep(time).await;
            Ok(())
        };
        self.measure(&format!("{} leases, after a leader change", self.size), change).await?;
        let before = self.segment_ends(next).await?;
        sleep(time).await;
        let after = self.segment_ends(next).await?;
        let bytes: u64 =
            after.iter().map(|(segment, end)| end.saturating_sub(*before.get(segment).unwrap_or(&0))).sum();
        let what = format!("{}: {} leases, idle: growth of the log (kB a minute)", self.engine, self.size);
        println!("{}", at_most(&what, bytes as f64 / 1e3 * 60.0 / time.as_secs_f64(), 100.0));
        Ok(())
    }

    pub(super) async fn jobs(&self) -> Result<()> {
        self.fill(|| 24 * HOUR).await?;
        self.settle().await?;
        let nothing = async {
            sleep(Duration::from_secs(3)).await;
            Ok(())
        };
        self.measure("no bulk work", nothing).await?;
        self.measure("export", self.run(&["export", "--leased"])).await?;
        let archive = self.dir.join("archive");
        self.measure("backup", self.run(&["snapshot", "save", &archive.to_string_lossy()])).await?;
        self.measure("consistency check", self.run(&["verify"])).await?;
        self.etcd_jobs().await
    }

    /// Writing the keys may take up to `fill_time`.
    pub(super) async fn removals(&self, fill_time: Duration) -> Result<()> {
        self.expire(Instant::now() + fill_time).await?;
        self.settle().await?;
        let compact = async {
            self.client.compact(self.client.history().await?.revision).await?;
            self.settle().await
        };
        self.measure("compaction", compact).await
    }

    async fn etcd_jobs(&self) -> Result<()> {
        let channel = self.servers.leader().await?.endpoint.connect().await?;
        let mut leases = LeaseClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        self.measure("etcd lease list", async { Ok(leases.lease_leases(LeaseLeasesRequest {}).await.map(drop)?) })
            .await?;
        let snapshot = async {
            let mut chunks = MaintenanceClient::new(channel).snapshot(SnapshotRequest {}).await?.into_inner();
            while chunks.message().await?.is_some() {}
            Ok(())
        };
        self.measure("etcd snapshot", snapshot).await
    }

    /// Lets all keys expire at the same time.
    async fn expire(&self, at: Instant) -> Result<()> {
        self.fill(|| at.saturating_duration_since(Instant::now()).max(Duration::from_millis(1))).await?;
        if Instant::now() > at {
            return Err(format!(
                "{}: the mass expiry began before all keys were written; raise --expiry-seconds",
                self.engine
            )
            .into());
        }
        sleep_until(at.into()).await;
        let expired = async {
            while !self.client.range(Range::prefix(PREFIX).reverse().limit(1)).await?.records.is_empty() {
                sleep(Duration::from_millis(500)).await;
            }
            Ok(())
        };
        self.measure("mass expiry", expired).await
    }

    async fn measure(&self, name: &str, work: impl Future<Output = Result<()>>) -> Result<()> {
        let address = self.servers.nodes.address(self.servers.leader().await?.id);
        let what = |figure: &str| format!("{}: {name}: {figure}", self.engine);
        let timed = async {
            let started = Instant::now();
            timeout(WORK_TIMEOUT, work).await??;
            println!("{}", stated(&what("time (s)"), started.elapsed().as_secs_f64()));
            Ok(())
        };
        let Latencies { puts, events, handovers } =
            live::during(address, timed).await.map_err(|why| what(&why.to_string()))?;
        for (figure, latency) in [
            ("slowest put (ms)", puts[puts.len() - 1]),
            ("p99 of a live event (ms)", events[events.len() * 99 / 100]),
            ("slowest handover of a lock (ms)", handovers[handovers.len() - 1]),
        ] {
            println!("{}", at_most(&what(figure), latency.as_secs_f64() * 1e3, DELAY_MAX_MS));
        }
        Ok(())
    }

    /// Writes all keys, each with its own lease.
    async fn fill(&self, ttl: impl Fn() -> Duration) -> Result<()> {
        eprintln!("writing {} keys", self.size);
        for first in (0..self.size).step_by(MAX_TXN_OPS) {
            let puts =
                (first..self.size).take(MAX_TXN_OPS).map(|number| Put::new(key(number.into()), VALUE).ttl(ttl()));
            self.client.txn(puts.fold(Txn::new(), Txn::then)).await?;
        }
        Ok(())
    }

    async fn settle(&self) -> Result<()> {
        settle(&Vec::from_iter(self.servers.nodes.pids().into_values()), Duration::from_secs(20)).await.map(drop)
    }

    /// Runs a command of the binary against the cluster.
    async fn run(&self, arguments: &[&str]) -> Result<()> {
        let mut command = Command::new(&self.program);
        command.args(arguments).args(["--endpoints", &self.servers.nodes.addresses().join(",")]);
        succeed(command.args(["--timeout", &WORK_TIMEOUT.as_secs().to_string()])).await
    }

    /// The used bytes of each segment of a node's log. File sizes do not show them, because segments are preallocated.
    async fn segment_ends(&self, node: u64) -> Result<BTreeMap<u64, u64>> {
        // The log itself is locked.
        let copy = tempfile::tempdir_in(&self.dir)?;
        succeed(Command::new("cp").arg("-R").arg(self.servers.nodes.data(node).join("log")).arg(copy.path())).await?;
        let segments = d_engine::file::inspect(copy.path().join("log"))?.segments;
        let ends: BTreeMap<_, _> = segments.iter().filter_map(|it| Some((it.sequence, it.end?))).collect();
        if ends.is_empty() { Err("the copy of the log has no readable segment".into()) } else { Ok(ends) }
    }
}

async fn succeed(command: &mut Command) -> Result<()> {
    let output =
        command.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?.wait_with_output().await?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
}
