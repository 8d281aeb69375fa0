//! Three nodes over gRPC: one per process, or with `--check` all three in this one, which then checks itself.
#![allow(clippy::print_stdout, reason = "an example says what it does")]

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Parser, ValueEnum};
use d_engine::mem::Memory;
#[cfg(feature = "rocksdb")]
use d_engine::rocksdb::RocksDb;
use d_engine::sled::Sled;
use d_engine::{Node, NodeConfig};
use three_nodes::{Result, free_peers};

/// Addresses of the three nodes when each runs in its own process.
const SEEDS: [&str; 3] = ["127.0.0.1:9081", "127.0.0.1:9082", "127.0.0.1:9083"];

/// One node of three, or all of them with a check
#[derive(Parser)]
struct Arguments {
    /// Runs a node on this local port until it is interrupted; 9081 to 9083 bootstrap the cluster, and any other joins it
    #[arg(long, required_unless_present = "check")]
    port: Option<u16>,
    /// Data directory; each node has its own directory in it
    #[arg(long, default_value = "three-nodes-data")]
    data: PathBuf,
    /// Storage engine of the log and the data
    #[arg(long, value_enum, default_value = "file")]
    engine: Engine,
    /// Runs all three on free ports, writes and reads through each, and ends
    #[arg(long, conflicts_with_all = ["port", "data"])]
    check: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Engine {
    /// Survives a loss of power
    File,
    /// A restart loses everything: such a node votes only because the configuration allows it
    Mem,
    /// For data larger than memory; survives a loss of power
    #[cfg(feature = "rocksdb")]
    Rocksdb,
    /// Survives a loss of power; the data is rebuilt from the log after a crash
    Sled,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    if arguments.check {
        return check(arguments.engine).await;
    }
    let address = format!("127.0.0.1:{}", arguments.port.ok_or("--port is missing")?);
    let node = start(&address, &SEEDS.map(str::to_owned), arguments.engine, &arguments.data).await?;
    println!("node {} listens on {address}; press Ctrl-C to stop it", node.id());
    tokio::select! {
        signal = tokio::signal::ctrl_c() => signal?,
        error = node.failed() => return Err(error.into()),
    }
    node.shutdown().await?;
    Ok(())
}

async fn start(address: &str, seeds: &[String], engine: Engine, data: &Path) -> Result<Node> {
    let config = NodeConfig::for_dir(data.join(address.replace(':', "-"))).listen(address).seeds(seeds);
    let builder = match engine {
        Engine::File => Node::builder(config),
        Engine::Mem => Node::builder(config.allow_unsafe_voters(true)).backend::<Memory>(),
        #[cfg(feature = "rocksdb")]
        Engine::Rocksdb => {
            let mut config = config;
            // The other members are the copies, so the node needs none of its own.
            config.snapshot.checkpoints = true;
            Node::builder(config).backend::<RocksDb>()
        }
        Engine::Sled => Node::builder(config).backend::<Sled>(),
    };
    Ok(builder.start().await?)
}

async fn check(engine: Engine) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let seeds: Vec<_> = free_peers()?.into_iter().map(|(_, address)| address).collect();
    let mut nodes = Vec::new();
    for address in &seeds {
        nodes.push(start(address, &seeds, engine, dir.path()).await?);
    }
    for node in &nodes {
        node.wait_ready(Duration::from_secs(30)).await?;
    }
    for address in &seeds {
        // A client that knows one node finds the others.
        let client = three_nodes::grpc_client([address.clone()])?;
        client.put("written by", format!("a client of {address}")).await?;
        let got = client.get("written by").await?;
        assert_eq!(got.value.as_deref(), Some(format!("a client of {address}").as_bytes()));
    }
    println!("three nodes over gRPC: written and read through each");
    for node in &nodes {
        node.shutdown().await?;
    }
    Ok(())
}
