//! What it costs to bring an empty member up to date, with an old snapshot and with a new one.

use std::path::Path;
use std::time::{Duration, Instant};

use cluster_bench::servers::Servers;
use d_engine::Client;
use d_engine::cluster::Operation;
use d_engine_harness::processes::{Lifetime, Process, free_ports, serve};
use three_nodes::Result;
use tokio::time::sleep;

use super::client::EtcdClient;
use super::data::Data;
use super::requests::{footprint, put_p99_ms};
use super::results::Column;
use super::snapshots::Snapshots;
use super::system::System;
use super::{BACKGROUND_TIMEOUT, CLIENTS, Sizes, VALUE_BYTES, wait_until_idle};
use crate::processes::cpu_time;
use crate::repeat::{Until, repeat};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn measure(
    system: &System,
    data: Data,
    sizes: &Sizes,
    dir: &Path,
    column: &mut Column<'_>,
) -> Result<()> {
    let servers = system.servers(dir, sizes.cache_mib).await?;
    let joins = Joins { servers: &servers, program: &system.program, settings: system.settings(sizes.cache_mib), dir };
    let client = EtcdClient::connect(&servers).await?;
    let snapshot = async || {
        client.clone().compact(client.revision().await?).await?;
        Snapshots::start(&servers.nodes)?.finish().await?;
        wait_until_idle(&servers.nodes).await
    };
    client.fill(0..data.keys, VALUE_BYTES).await?;
    snapshot().await?;
    let writer = client.clone();
    repeat(CLIENTS, Until::Count(sizes.puts(data) / 2), move |number| writer.clone().put(data, number)).await?;
    client.clone().compact(client.revision().await? - 1).await?;
    wait_until_idle(&servers.nodes).await?;
    footprint(&servers.nodes, "before a member joins", column)?;
    joins.join(4).await?.record("new member between snapshots", column);

    snapshot().await?;
    joins.join(5).await?.record("new member just after a snapshot", column);
    let (p99, joined) = put_p99_ms(&client, data, joins.join(6)).await?;
    joined?;
    column.add("p99 of 200 puts/s while a member joins, ms", p99);
    Ok(())
}

struct Joins<'a> {
    servers: &'a Servers,
    program: &'a Path,
    settings: Vec<String>,
    dir: &'a Path,
}

struct Cost {
    time: Duration,
    /// Of the leader and the new member.
    cpu: Duration,
}

impl Joins<'_> {
    /// Starts an empty learner, waits until it has applied everything that was committed before, and removes it again.
    async fn join(&self, id: u64) -> Result<Cost> {
        let nodes = &self.servers.nodes;
        let leader = self.servers.leader().await?.id;
        let leader_pid = nodes.pids()[&leader];
        let client = Client::new(nodes.addresses())?;
        let target = client.confirmed_status().await?.commit;
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let dir = tempfile::tempdir_in(self.dir)?;
        let mut command = serve(self.program, id, &dir.path().join("data"), &address);
        command.args(["--join", nodes.address(leader), "--set", "cluster.learner=true"]);
        command.args(self.settings.iter().flat_map(|setting| ["--set", setting]));

        let cpu_before = cpu_time(&[leader_pid])?;
        let started = Instant::now();
        let mut member = Process::start(command, &nodes.log(id), Lifetime::WithParent)?;
        while !client.status_of(&address).await.is_ok_and(|status| status.applied >= target) {
            if member.ended().is_some() || started.elapsed() > BACKGROUND_TIMEOUT {
                return Err(format!("node {id} has not caught up").into());
            }
            sleep(POLL_INTERVAL).await;
        }
        let time = started.elapsed();
        let member_pid = member.pid().ok_or("the new member has exited")?;
        let cpu = cpu_time(&[leader_pid, member_pid])?.saturating_sub(cpu_before);
        member.kill()?;
        client.operate(Operation::Remove { node: id }).await?;
        Ok(Cost { time, cpu })
    }
}

impl Cost {
    fn record(&self, what: &str, column: &mut Column<'_>) {
        column.add(&format!("{what}, s"), self.time.as_secs_f64());
        column.add(&format!("{what}, s of CPU"), self.cpu.as_secs_f64());
    }
}
