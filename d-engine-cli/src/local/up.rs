//! `up`: runs a cluster on this machine until it is interrupted.
//!
//! Its directory stores the nodes' addresses, so that the next `up` starts the same cluster. A node that exits is not
//! restarted, so that the cause of a failure can be examined.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use d_engine::config::Engine;
use d_engine_harness::processes::log_tails;
use tokio::time::sleep;

use super::cluster::{Description, LocalCluster, SHUTDOWN};
use crate::common::engine::{available, engine};
use crate::common::failure::{Failure, OrFail as _};
use crate::common::output::{print, print_error};
use crate::common::signals::interrupted;
use crate::common::streams;
use crate::common::text::counted;

const DEFAULT_NODES: u16 = 3;
const DEFAULT_PORT: u16 = 9081;
/// How often the processes are checked.
const POLL: Duration = Duration::from_millis(200);

/// Runs a local cluster, with one process per node, until Ctrl-C
#[derive(Debug, Args)]
pub(crate) struct Up {
    /// Number of nodes in a new cluster; 3 by default
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: Option<u16>,
    /// Directory for the nodes' data and logs. If the directory already contains a cluster, that cluster is restarted
    #[arg(long, value_name = "DIR", default_value = "d-engine-cluster")]
    data: PathBuf,
    /// Storage engine for a new cluster; the list of values marks the default
    #[arg(long, value_parser = engine())]
    engine: Option<Engine>,
    /// Port of the first node in a new cluster (9081 by default); the other nodes use consecutive ports
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_000))]
    port: Option<u16>,
    /// Uses TLS for all connections and requires client certificates, which are generated in the data directory
    #[arg(long)]
    tls: bool,
    /// Also serves the etcd v3 API, on consecutive ports starting at this port (2379 by default)
    #[arg(long, value_name = "PORT", num_args = 0..=1, default_missing_value = "2379")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65_000))]
    etcd: Option<u16>,
}

pub(crate) async fn up(arguments: Up) -> Result<(), Failure> {
    // The nodes run on when the reader of the output closes the pipe.
    streams::never_wait(|lines| {
        format!("dropped {} because the output was not read fast enough\n", counted(lines, "line"))
    });
    let (description, is_new) = arguments.description()?;
    available(description.engine)?;
    let data = arguments.data.display();
    let mut cluster = LocalCluster::in_directory(&arguments.data, &description)
        .or_try("d-engine status, or d-engine up --data ANOTHER_DIR")?;
    if arguments.tls {
        cluster.secure().or_try("d-engine up --tls --data ANOTHER_DIR")?;
    }
    let mut flags = cluster.flag().to_owned();
    if let Some(port) = arguments.etcd {
        cluster.serve_etcd(port).or_try(format_args!("d-engine up --data {data}{flags} --etcd PORT"))?;
        flags += &format!(" --etcd {port}");
    }
    let hint = if is_new { " --port PORT" } else { ", once the port is free" };
    cluster.ports_are_free().or_try(format_args!("d-engine up --data {data}{hint}"))?;
    let ended = tokio::select! {
        ended = run(&mut cluster, is_new) => ended,
        () = interrupted() => Ok(()),
    };
    let shut_down = cluster.shut_down(SHUTDOWN).await;
    let logs = if ended.is_err() { log_tails(cluster.directory()) } else { String::new() };
    if let Err(why) = ended {
        return Err(Failure::new(format!("{why}{logs}")).next(format!("d-engine log check {data}/n1")));
    }
    shut_down.or_try(format_args!("d-engine up --data {data}{flags}"))?;
    let program = crate::program::name();
    print(format_args!("all nodes have stopped; to restart them, run: {program} up --data {data}{flags}"));
    Ok(())
}

impl Up {
    /// The cluster to run, and whether it is new.
    fn description(&self) -> Result<(Description, bool), Failure> {
        let data = self.data.display();
        let found = Description::read(&self.data).or_try("d-engine up --data DIR")?;
        let Some(found) = found else {
            let is_empty = std::fs::read_dir(&self.data).map_or(true, |mut entries| entries.next().is_none());
            if !is_empty {
                let why = format!(
                    "{data} is not empty and does not contain a cluster created by `d-engine up`; nothing was changed"
                );
                return Err(Failure::new(why).next("d-engine up --data ANOTHER_DIR"));
            }
            let first = self.port.unwrap_or(DEFAULT_PORT);
            let ports = first..first + self.nodes.unwrap_or(DEFAULT_NODES);
            return Ok((Description::new(self.engine.unwrap_or_else(crate::program::default_engine), ports), true));
        };
        let first = found.nodes.values().next().map_or("", String::as_str);
        let (count, engine) = (found.nodes.len(), found.engine);
        let other = if self.nodes.is_some_and(|nodes| usize::from(nodes) != count) {
            nodes(count)
        } else if self.engine.is_some_and(|wanted| wanted != engine) {
            format!("the \"{engine}\" storage engine")
        } else if self.port.is_some_and(|port| !first.ends_with(&format!(":{port}"))) {
            format!("its first node on {first}")
        } else {
            return Ok((found, false));
        };
        let why = format!("the cluster in {data} was created with {other}, and this setting cannot be changed");
        Err(Failure::usage(why).next(format!("d-engine up --data {data}")))
    }
}

async fn run(cluster: &mut LocalCluster, is_new: bool) -> Result<(), String> {
    cluster.start_all(&[]).await?;
    let client = cluster.client()?;
    let leader = cluster.leader_if_public(&client).await?;
    let state = leader.map_or("access control is on".to_owned(), |leader| format!("node {leader} leads"));
    let what = if is_new { "a new cluster" } else { "the cluster" };
    let directory = cluster.directory().display();
    print(format_args!("started {what} of {} in {directory}; {state}", nodes(cluster.addresses().len())));
    if !is_new
        && leader.is_some()
        && let Ok(status) = client.confirmed_status().await
    {
        for id in cluster.ids().into_iter().filter(|id| status.members.iter().all(|member| member.node != *id)) {
            print(format_args!("node {id} was removed from the cluster, and serves no requests"));
        }
    }
    print("");
    cluster.exports().iter().for_each(|line| print(format_args!("  {line}")));
    if leader.is_none() {
        print("  export D_ENGINE_TOKEN=$(cat TOKEN_FILE)");
    }
    let program = crate::program::name();
    print(format_args!("  {program} status\n  {program} put colour blue\n  {program} get colour\n  {program} watch\n"));
    print(format_args!("Logs are in {directory}/n*.log. Press Ctrl-C to stop the nodes; their data is kept."));
    while !cluster.pids().is_empty() {
        for (id, how) in cluster.ended() {
            let log = cluster.log(id);
            print_error(format_args!(
                "node {id} exited unexpectedly ({how}) and will not be restarted; see {}",
                log.display()
            ));
        }
        sleep(POLL).await;
    }
    Err("all nodes have exited".to_owned())
}

fn nodes(count: usize) -> String {
    if count == 1 { "one node".to_owned() } else { format!("{count} nodes") }
}
