//! How cost grows with the number of keys. Requests are measured on one node, with history on and a concurrent writer.
//! Bulk work is measured on three nodes, with a live watch and a lock as well.

mod bulk;
mod etcd;
mod live;
mod meter;
mod native;
mod resumed;

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use d_engine::command::MAX_TXN_OPS;
use d_engine::key_value::{Delete, Put, Txn};
use d_engine::{Client, ClientOptions};
use d_engine_harness::processes::{LocalCluster, free_ports};
use three_nodes::Result;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::transport::{Channel, Endpoint};

use crate::processes::Rivals;
use crate::report::{self, mib};
use bulk::Cluster;
use meter::{Meter, Row};

const PREFIX: &str = "key/";
const PREFIX_END: &str = "key0";
const VALUE: Bytes = Bytes::from_static(&[b'v'; 100]);
const PAGE: u32 = 500;
/// There is one further lease for this many keys.
const KEYS_PER_LEASE: u64 = 100;
/// The calls abandon paginated reads, whose revisions the node protects from compaction for a minute.
const HOLDS_EXPIRE_AFTER: Duration = Duration::from_secs(62);
const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The time and memory of every request at each of --keys, and how it delays a concurrent writer
    Requests,
    /// How 500 resumed watches delay puts, a live watch and a lock; their CPU time, compared with etcd's
    Watches,
    /// The same delays after a leader change with many leases; the growth of the idle log
    Leases,
    /// The same delays during exports, backups and a consistency check
    Jobs,
    /// The same delays during mass expiry and compaction
    Removals,
}

#[derive(Debug, Args)]
pub(crate) struct Growth {
    #[command(flatten)]
    rivals: Rivals,
    /// Numbers of keys, each measured on a new node
    #[arg(long, value_delimiter = ',', default_values_t = [100_000, 1_000_000], value_parser = clap::value_parser!(u64).range(1_000..))]
    keys: Vec<u64>,
    /// Measures only these parts
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Part::Requests, Part::Watches, Part::Leases, Part::Jobs, Part::Removals])]
    only: Vec<Part>,
    /// Backends of the parts watches, leases, jobs and removals
    #[arg(long, value_delimiter = ',', default_value = "file")]
    engines: Vec<String>,
    /// Past changes in the part watches, and keys with a TTL in the parts leases, jobs and removals
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1_000..))]
    bulk: u32,
    /// Seconds for which the part leases measures after the leader change, and again while the cluster is idle
    #[arg(long, default_value_t = 180.0, value_parser = crate::seconds)]
    lease_seconds: f64,
    /// Seconds after which all keys of the part removals expire; they must have been written by then
    #[arg(long, default_value_t = 90.0, value_parser = crate::seconds)]
    expiry_seconds: f64,
}

impl Growth {
    pub(crate) async fn measure(&self) -> Result<()> {
        for part in &self.only {
            match part {
                Part::Requests => self.requests().await?,
                Part::Watches => {
                    let dir = tempfile::tempdir_in(&self.rivals.dir)?;
                    report::print("watches on etcd", resumed::on_etcd(&self.rivals.etcd, dir.path(), self.bulk).await);
                    self.on_each_engine(Cluster::watches).await?;
                }
                Part::Leases => {
                    let time = Duration::from_secs_f64(self.lease_seconds);
                    self.on_each_engine(async |cluster| cluster.leases(time).await).await?;
                }
                Part::Jobs => self.on_each_engine(Cluster::jobs).await?,
                Part::Removals => {
                    let time = Duration::from_secs_f64(self.expiry_seconds);
                    self.on_each_engine(async |cluster| cluster.removals(time).await).await?;
                }
            }
        }
        Ok(())
    }

    async fn on_each_engine(&self, part: impl AsyncFn(&Cluster) -> Result<()>) -> Result<()> {
        for engine in &self.engines {
            let dir = tempfile::tempdir_in(&self.rivals.dir)?;
            let cluster = Cluster::start(self.rivals.binary.path()?, dir.path(), engine, self.bulk).await?;
            part(&cluster).await?;
        }
        Ok(())
    }

    async fn requests(&self) -> Result<()> {
        let mut runs = Vec::new();
        for keys in &self.keys {
            let dir = tempfile::tempdir_in(&self.rivals.dir)?;
            runs.push(Run::start(&self.rivals.binary.path()?, dir.path(), *keys).await?.measure().await?);
        }
        let headings = |keys| format!(" {keys} keys: time (ms) | memory (MiB) | writer's p99 (ms) |");
        println!("| Call |{}", self.keys.iter().map(headings).collect::<String>());
        println!("|---|{}", "--:|".repeat(3 * runs.len()));
        for (number, row) in runs[0].0.iter().enumerate() {
            println!("| {} |{}", row.name, runs.iter().map(|(rows, _)| rows[number].cells()).collect::<String>());
        }
        println!("\n| Figure |{}", self.keys.iter().map(|keys| format!(" {keys} keys |")).collect::<String>());
        println!("|---|{}", "--:|".repeat(runs.len()));
        for (number, (name, _)) in runs[0].1.iter().enumerate() {
            let cells = runs.iter().map(|(_, figures)| format!(" {:.1} |", figures[number].1));
            println!("| {name} |{}", cells.collect::<String>());
        }
        match runs.iter().flat_map(|(rows, _)| rows).find_map(|row| Some((&row.name, row.cost.as_ref().err()?))) {
            Some((name, why)) => Err(format!("{name} failed: {why}").into()),
            None => Ok(()),
        }
    }
}

/// The measurements for one number of keys.
struct Run {
    /// Kills the node when it is dropped.
    _nodes: LocalCluster,
    keys: u64,
    client: Client,
    etcd: Channel,
    meter: Meter,
}

impl Run {
    async fn start(program: &Path, dir: &Path, keys: u64) -> Result<Self> {
        let mut nodes = LocalCluster::new(dir, 1)?;
        let etcd = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let mut command = nodes.serve(program, 1, false);
        command.args(["--etcd-listen", &etcd]);
        nodes.start(1, command)?;
        let options = || ClientOptions::default().timeout(Duration::from_secs(60)).without_session();
        let client = Client::with_options(nodes.addresses(), options())?;
        nodes.leader(async |address: &str| client.status_of(address).await.ok()?.leader).await?;
        client.keep_history(Some(Duration::ZERO)).await?;
        let meter = Meter::new(nodes.pids()[&1], Client::with_options(nodes.addresses(), options())?)?;
        let etcd = Endpoint::from_shared(format!("http://{etcd}"))?.connect_lazy();
        Ok(Self { _nodes: nodes, keys, client, etcd, meter })
    }

    async fn measure(self) -> Result<(Vec<Row>, Vec<(&'static str, f64)>)> {
        let (client, meter) = (&self.client, &self.meter);
        let empty = meter.resident_bytes();
        let lease = client.lease_grant(HOUR).await?.id;
        let filled = self.fill(lease).await?;
        let full = meter.resident_bytes();
        let leases = self.in_parallel(self.keys / KEYS_PER_LEASE, |client, _| async move {
            client.lease_grant(HOUR).await.map(|granted| granted.id)
        });
        let leases = leases.await?;
        let native_ratio = native::calls(&self, lease, filled).await;
        let etcd_ratio = etcd::calls(&self, lease, filled).await;
        sleep(HOLDS_EXPIRE_AFTER).await;
        self.deletions(lease).await?;
        let revoke = |client: Client, number| {
            let id = leases[number as usize];
            async move { client.lease_revoke(id).await }
        };
        self.in_parallel(leases.len() as u64, revoke).await?;
        self.compact().await?;
        let (started, above_empty) = (Instant::now(), || mib(meter.resident_bytes().saturating_sub(empty)));
        while above_empty() > 64.0 && started.elapsed() < Duration::from_secs(30) {
            sleep(Duration::from_millis(100)).await;
        }
        let figures = vec![
            ("Native page at a past revision ÷ page of the present", native_ratio),
            ("etcd page at a past revision ÷ page of the present", etcd_ratio),
            ("Memory of the keys and their history (MiB)", mib(full.saturating_sub(empty))),
            ("Memory above the empty size after deleting and compacting everything (MiB)", above_empty()),
            ("Time until that is at most 64 MiB (s, stops at 30)", started.elapsed().as_secs_f64()),
        ];
        Ok((self.meter.into_rows(), figures))
    }

    /// Deletes all keys in each way, and writes them again in between. They start out attached to `lease`.
    async fn deletions(&self, lease: u64) -> Result<()> {
        let (client, meter) = (&self.client, &self.meter);
        meter.once("Native: revoke a lease with all keys", client.lease_revoke(lease)).await;
        let filled = self.refill(0).await?;
        meter.once("Native: delete all keys", client.delete_range(Delete::prefix(PREFIX))).await;
        meter.once("Background work after that", meter.settle()).await;
        meter.once("Native: watch that deletion", native::watch(self, filled + 1)).await;
        meter.once("etcd: watch that deletion", etcd::watch(self, filled + 1)).await;
        meter.once("Native: compact", self.compact()).await;
        meter.once("Background work after that", meter.settle()).await;
        self.refill(0).await?;
        meter.once("etcd: `DeleteRange` of all keys", etcd::delete_all(self, false)).await;
        meter.once("etcd: `Compact`", etcd::compact(self)).await;
        self.refill(0).await?;
        meter.once("etcd: `Txn` that deletes all keys", etcd::delete_all(self, true)).await;
        self.expire().await
    }

    async fn expire(&self) -> Result<()> {
        const TTL: Duration = Duration::from_secs(3);
        let client = &self.client;
        let lease = client.lease_grant(TTL).await?.id;
        let keep_alive = async {
            while client.lease_keep_alive(lease).await.is_ok() {
                sleep(TTL / 10).await;
            }
        };
        tokio::select! {
            filled = self.refill(lease) => filled.map(drop)?,
            () = keep_alive => return Err("the lease expired while its keys were written".into()),
        }
        client.lease_keep_alive(lease).await?;
        sleep(TTL).await;
        let expired = async {
            while client.get(key(0)).await?.record.is_some() {
                sleep(Duration::from_millis(5)).await;
            }
            Result::Ok(())
        };
        self.meter.once("Expiry of a lease with all keys", expired).await;
        Ok(())
    }

    async fn compact(&self) -> Result<()> {
        let revision = self.client.put("compacted", "").await?.revision;
        Ok(self.client.compact(revision).await.map(drop)?)
    }

    async fn refill(&self, lease: u64) -> Result<u64> {
        self.compact().await?;
        self.fill(lease).await
    }

    /// Writes all keys, attached to `lease` unless that is 0, and returns the last revision once the node is idle.
    async fn fill(&self, lease: u64) -> Result<u64> {
        eprintln!("writing {} keys", self.keys);
        let (keys, step) = (self.keys, MAX_TXN_OPS as u64);
        let put = move |number| Put::new(key(number), VALUE);
        let put = move |number| if lease == 0 { put(number) } else { put(number).lease(lease) };
        let write = |client: Client, part: u64| async move {
            let numbers = part * step..keys.min((part + 1) * step);
            client.txn(numbers.map(put).fold(Txn::new(), Txn::then)).await.map(|done| done.revision)
        };
        let revisions = self.in_parallel(keys.div_ceil(step), write).await?;
        self.meter.settle().await?;
        Ok(revisions.into_iter().max().unwrap_or(0))
    }

    /// Makes a call for each number below `count`, and returns the results in any order.
    async fn in_parallel<T: Send + 'static, F>(&self, count: u64, call: impl Fn(Client, u64) -> F) -> Result<Vec<T>>
    where
        F: Future<Output = std::result::Result<T, d_engine::ClientError>> + Send + 'static,
    {
        const IN_FLIGHT: usize = 32;
        let (mut calls, mut results) = (JoinSet::new(), Vec::new());
        for number in 0..count {
            if calls.len() == IN_FLIGHT
                && let Some(done) = calls.join_next().await
            {
                results.push(done??);
            }
            calls.spawn(call(self.client.clone(), number));
        }
        while let Some(done) = calls.join_next().await {
            results.push(done??);
        }
        Ok(results)
    }
}

fn key(number: u64) -> Bytes {
    format!("{PREFIX}{number:012}").into()
}
