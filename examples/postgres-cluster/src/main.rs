//! Three nodes on a private PostgreSQL server, which crashes under them. With arguments, this is the `d-engine` command line.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "an example says what it does")]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use d_engine::{Client, Node};
use postgres_cluster::Postgres;
use postgres_cluster::server::Server;
use three_nodes::{Result, free_peers, member, write_through};

fn main() -> ExitCode {
    if std::env::args_os().len() > 1 {
        return d_engine_cli::Cli::new().backend::<Postgres>().run();
    }
    demo().inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

#[tokio::main]
async fn demo() -> Result<()> {
    let (server, dir, peers) = (Server::start()?, tempfile::tempdir()?, free_peers()?);
    let mut nodes = Vec::new();
    for (id, _) in &peers {
        let mut config = member(*id, &peers, dir.path())?;
        config.storage.options.set("url", server.url());
        nodes.push(Node::builder(config).backend::<Postgres>().start().await?);
    }
    nodes[0].wait_ready(Duration::from_secs(30)).await?;
    let client = Client::new(peers.iter().map(|(_, address)| address.clone()))?;
    client.put("before", "the crash").await?;
    println!("three nodes on PostgreSQL have acknowledged a write");

    server.crash()?;
    server.restart()?;
    let back = Instant::now();
    write_through(&client, "after", "the crash").await?;
    println!("PostgreSQL has crashed; writes resumed {} ms after its restart", back.elapsed().as_millis());

    for node in &nodes {
        for key in ["before", "after"] {
            node.get(key).await?.value.ok_or("an acknowledged write is missing")?;
        }
    }
    println!("all three nodes have both writes");
    for node in &nodes {
        node.shutdown().await?;
    }
    Ok(())
}
