//! The head of a queue, which should cost the same after many jobs have passed through it.

use cluster_bench::servers::Servers;
use three_nodes::Result;

use super::client::EtcdClient;
use super::results::Column;
use super::{Measured, Sizes, wait_until_idle};
use crate::repeat::repeat;

/// The length of the queue while its head is read.
const WAITING: u64 = 10;
const JOB_BYTES: usize = 32;

pub(super) async fn measure(mut servers: Servers, sizes: &Sizes, column: &mut Column<'_>) -> Result<()> {
    let client = EtcdClient::connect(&servers).await?;
    client.fill(0..WAITING, JOB_BYTES).await?;
    let new = head_cpu_us(&servers, sizes, 0).await?;
    column.add("head of a new queue, µs of CPU", new);

    client.fill(WAITING..WAITING + sizes.jobs, JOB_BYTES).await?;
    client.delete(0..sizes.jobs).await?;
    client.clone().compact(client.revision().await?).await?;
    wait_until_idle(&servers.nodes).await?;
    let used = head_cpu_us(&servers, sizes, sizes.jobs).await?;
    column.add("head of a used queue, µs of CPU", used);
    column.add("head of a used queue ÷ a new one", used / new);
    Ok(servers.nodes.check()?)
}

async fn head_cpu_us(servers: &Servers, sizes: &Sizes, head: u64) -> Result<f64> {
    let client = EtcdClient::connect(servers).await?;
    let read = move |_| client.clone().page(0, 1, head, WAITING);
    Ok(Measured::reads(&servers.nodes, sizes, |until| repeat(1, until, read.clone())).await?.cpu_us)
}
