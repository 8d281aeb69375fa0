//! Runs the counters on three nodes over gRPC. One node is stopped, and catches up through a snapshot.
#![allow(clippy::print_stdout, reason = "an example says what it does")]

use std::path::Path;
use std::time::Duration;

use d_engine::{Error, KvStore, Node};
use three_nodes::{Result, free_peers, member};

use crate::{Counters, number};

const PATIENCE: Duration = Duration::from_secs(60);

/// Runs the scenario. Each node calls `open` with a directory of its own.
///
/// # Errors
/// If a step fails.
///
/// # Panics
/// If a node has a wrong count.
pub async fn run<S: KvStore>(open: fn(&Path) -> std::result::Result<Counters<S>, Error>) -> Result<()> {
    let (dir, peers) = (tempfile::tempdir()?, free_peers()?);
    let start = async |id| -> Result<Node> {
        // Long timeouts keep the leader in place on a busy machine: an increment with an unknown outcome cannot be retried.
        let config = member(id, &peers, dir.path())?.election_timeout_ms(1_500, 2_500);
        Ok(Node::builder(config).open_state_machine(open).start().await?)
    };
    let mut nodes = vec![start(1).await?, start(2).await?, start(3).await?];
    for node in &nodes {
        node.wait_ready(PATIENCE).await?;
    }
    nodes.sort_by_key(|node| !node.is_leader());
    let client = three_nodes::grpc_client(
        peers.iter().filter(|(id, _)| *id == nodes[0].id()).map(|(_, address)| address.clone()),
    )?;
    let visit = async || -> Result<u64> { Ok(number(&client.propose("visits".into()).await?.response)?) };
    let mut visits = visit().await?;

    let stopped = nodes.remove(2);
    stopped.shutdown().await?;
    println!("node {} is stopped after {visits} visit", stopped.id());
    // The leader keeps its log for a while, in case the follower returns.
    let last = nodes[0].status().commit;
    while nodes[0].status().purged <= last {
        visits = visit().await?;
        nodes[0].snapshot().await?;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }

    nodes.push(start(stopped.id()).await?);
    for node in &nodes {
        node.wait_ready(PATIENCE).await?;
        assert_eq!(number(&node.read("visits").await?.response)?, visits);
    }
    println!("node {} has installed a snapshot, and all three count {visits} visits", stopped.id());
    for node in &nodes {
        node.shutdown().await?;
    }
    Ok(())
}
