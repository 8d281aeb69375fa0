//! What history costs native puts: two clusters under the same load, one of which keeps it.

use std::path::Path;
use std::time::Duration;

use cluster_bench::servers::resident_bytes;
use d_engine::Client;
use d_engine_harness::load::{Load, Round};
use three_nodes::Result;

use super::{CLIENTS, Etcd};
use crate::processes::Processes;
use crate::report::{Row, at_least, stated};
use crate::writes::{self, HOT_VALUE_BYTES};

const NODES: usize = 3;

pub(super) async fn measure(options: &Etcd, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let mut on = Processes::start(program, &dir.join("on"), NODES, &[]).await?;
    let mut off = Processes::start(program, &dir.join("off"), NODES, &[]).await?;
    on.client.keep_history(Some(Duration::ZERO)).await?;
    let leaders = (on.leader().await?, off.leader().await?);
    let sides = [(on.client_of(leaders.0)?, true), (off.client_of(leaders.1)?, false)];
    // Memory comes first: later, history would fill what compactions have freed.
    let mut resident = Vec::new();
    for ((client, _), cluster) in sides.iter().zip([&on, &off]) {
        writes::append(client, options.changes, CLIENTS).await?;
        resident.push(resident_bytes(&cluster.nodes) as f64 / NODES as f64);
    }
    let ([with, without], ratio) =
        options.compare(sides, async |(client, has_history), load| round(client, *has_history, load).await).await?;
    Ok(vec![
        stated(&format!("native puts per second, {CLIENTS} callers: history on"), with.median()),
        stated(&format!("native puts per second, {CLIENTS} callers: history off"), without.median()),
        at_least("native puts: history on ÷ off", ratio, 0.9),
        stated(
            &format!("history: bytes of a node's memory for each change of a value of {HOT_VALUE_BYTES} bytes"),
            (resident[0] - resident[1]) / options.changes as f64,
        ),
    ])
}

/// Compacts first, so that the puts also pay for removing old history, as they do in the long run.
async fn round(client: &Client, has_history: bool, load: &Load) -> Result<Round> {
    if has_history {
        client.compact(client.history().await?.revision).await?;
    }
    load.round(writes::put(client)).await
}
