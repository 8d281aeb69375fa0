//! Runs a node on the adaptor: it writes, reads, restarts, and finds all of its data.
#![allow(clippy::print_stdout, reason = "an example says what it does")]

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use custom_storage_engine::Sqlite;
use d_engine::{Node, NodeConfig};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;

    let node = start(dir.path()).await?;
    for number in 0..10 {
        node.put(format!("key {number}"), format!("value {number}")).await?;
    }
    assert_eq!(node.get("key 7").await?.value.as_deref(), Some(&b"value 7"[..]));
    node.shutdown().await?;
    drop(node);
    println!("a node on SQLite: 10 keys written, acknowledged and read");

    let node = start(dir.path()).await?;
    for number in 0..10 {
        let got = node.get(format!("key {number}")).await?;
        assert_eq!(got.value.as_deref(), Some(format!("value {number}").as_bytes()));
    }
    node.shutdown().await?;
    println!("after a restart all 10 are there");
    Ok(())
}

async fn start(dir: &Path) -> Result<Node, Box<dyn Error>> {
    let node = Node::builder(NodeConfig::for_dir(dir)).backend::<Sqlite>().start().await?;
    node.wait_ready(Duration::from_secs(30)).await?;
    Ok(node)
}
