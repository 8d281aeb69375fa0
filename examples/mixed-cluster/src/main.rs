//! Five nodes over gRPC, on four backends. Their states stay equal through leader changes, restarts and snapshot transfers.
#![allow(clippy::print_stdout, reason = "an example says what it does")]

mod cluster;
mod storage;

use cluster::Cluster;
use storage::ALL;
use three_nodes::Result;

#[tokio::main]
async fn main() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.write(200).await?;
    cluster.check_states().await?;
    println!("after 200 writes, all five states are equal");

    for storage in ALL {
        cluster.lead(storage).await?;
        cluster.write(20).await?;
        cluster.check_states().await?;
        println!("the node on {} has led 20 writes", storage.name());
    }
    for storage in ALL {
        cluster.stop(storage).await?;
        cluster.write(20).await?;
        cluster.start_one(storage).await?;
        cluster.check_states().await?;
        println!("the node on {} has missed 20 writes, and caught up", storage.name());
    }
    for (storage, leader) in ALL.into_iter().zip(ALL.into_iter().cycle().skip(1)) {
        cluster.wipe(storage, leader).await?;
        cluster.write(20).await?;
        cluster.check_states().await?;
        println!("the node on {} has lost its directory, and installed a snapshot", storage.name());
    }

    cluster.stop_all().await?;
    cluster.start_all().await?;
    cluster.check_states().await?;
    println!("after a restart of the whole cluster, all five states are still equal");
    cluster.stop_all().await
}
