//! Three nodes whose bucket is a temporary directory. With arguments, this is the `d-engine` command line.

use std::process::ExitCode;
use std::time::Duration;

use d_engine::Node;
use d_engine::storage::{BackendOptions, RemoteStores as _};
use object_store_cluster::Bucket;
use three_nodes::{Result, free_peers, member};

fn main() -> ExitCode {
    if std::env::args_os().len() > 1 {
        return d_engine_cli::Cli::new().backend::<Bucket>().run();
    }
    demo().inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

#[tokio::main]
async fn demo() -> Result<()> {
    let disks = tempfile::tempdir()?;
    let bucket = tempfile::tempdir()?;
    let url = url::Url::from_file_path(bucket.path()).map_err(|()| "the temporary directory is not absolute")?;
    let peers = free_peers()?;
    let start = async || -> Result<Vec<Node>> {
        let mut nodes = Vec::new();
        for (id, _) in &peers {
            let mut config = member(*id, &peers, disks.path())?.backend_option("url", url.as_str());
            // Otherwise, each snapshot is a copy of the data on the local disk.
            config.snapshot.checkpoints = true;
            nodes.push(Node::builder(config).backend::<Bucket>().start().await?);
        }
        for node in &nodes {
            node.wait_ready(Duration::from_secs(30)).await?;
        }
        Ok(nodes)
    };

    let nodes = start().await?;
    nodes[0].put("colour", "blue").await?;
    println!("three nodes have committed a write to their logs");
    for node in &nodes {
        node.get("colour").await?;
        node.snapshot().await?;
    }
    let stores = Bucket.list(&BackendOptions::default().with("url", url.as_str()))?;
    println!("each has flushed it to its own store in {url}: {}", stores.join(", "));
    shut_down(nodes).await?;

    let nodes = start().await?;
    for node in &nodes {
        node.get("colour").await?.value.ok_or("an acknowledged write is missing")?;
    }
    println!("after a restart, all three read it from the bucket");
    shut_down(nodes).await
}

async fn shut_down(nodes: Vec<Node>) -> Result<()> {
    for node in nodes {
        node.shutdown().await?;
    }
    Ok(())
}
