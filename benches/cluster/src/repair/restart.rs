//! A killed node is restarted: the time until it serves reads, which must include all acknowledged writes.

use std::path::Path;
use std::time::Instant;

use d_engine_harness::load::Spread;
use three_nodes::Result;

use super::{QUIET, Repair};
use crate::processes::Processes;
use crate::report::{Row, at_most};
use crate::writes;

const VALUE_BYTES: usize = 256;
const CALLERS: usize = 400;

pub(super) async fn measure(repair: &Repair, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let mut cluster = Processes::start(program, dir, 3, QUIET).await?;
    let (keys, entries) = (repair.keys, repair.entries);
    eprintln!("  {keys} keys of {VALUE_BYTES} bytes, snapshots on all nodes, {entries} entries");
    writes::fill(&cluster.client, keys, VALUE_BYTES).await?;
    let leader = cluster.leader().await?;
    let last = cluster.status(leader).await?.commit;
    for id in cluster.nodes.ids() {
        cluster.wait_until(id, "has applied the fill", |status| status.applied >= last).await?;
        cluster.snapshot(id).await?;
    }
    writes::append(&cluster.client, entries, CALLERS).await?;
    let mut times = Vec::new();
    // Each node once, and the leader last.
    let leader = cluster.leader().await?;
    let followers = cluster.nodes.ids().into_iter().filter(|id| *id != leader);
    for node in followers.chain([leader]) {
        let commit = cluster.status(leader).await?.commit;
        cluster.nodes.kill(node)?;
        let started = Instant::now();
        cluster.start_node(node, QUIET)?;
        let client = cluster.client_of(node)?;
        cluster.wait_until(node, "has applied its log", |status| status.applied >= commit).await?;
        // A linearizable read from the node's own state.
        if keys > 0 && client.get(format!("state/{:012}", keys - 1)).await?.value.is_none() {
            return Err(format!("node {node} lost an acknowledged write").into());
        }
        times.push(started.elapsed().as_secs_f64());
    }
    let what = format!(
        "a killed node with {keys} keys and {entries} entries after its snapshot: seconds from start to serving, the \
         slowest"
    );
    let slowest = Spread::of(times).unwrap_or_default().highest;
    Ok(vec![at_most(&what, slowest, 3.0)])
}
