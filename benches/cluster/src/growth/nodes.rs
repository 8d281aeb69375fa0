//! The leader's CPU time per write with 3, 5 and 7 nodes.

use std::fs;
use std::path::Path;

use d_engine_harness::load::{Load, Spread};
use three_nodes::Result;

use super::Growth;
use crate::processes::Processes;
use crate::report::{Row, at_most};
use crate::writes;

/// The median for one cluster size.
struct Size {
    nodes: usize,
    cpu_us_per_write: f64,
}

pub(super) async fn measure(options: &Growth, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let mut sizes = Vec::new();
    for nodes in [3, 5, 7] {
        let dir = dir.join(nodes.to_string());
        let mut processes = Processes::start(program, &dir, nodes, &[]).await?;
        let leader = processes.leader().await?;
        let load = Load { clients: 100, rate: None, round: options.round(), rounds: 3 };
        let put = writes::put(&processes.client_of(leader)?);
        load.round(put.clone()).await?;
        let mut times = Vec::new();
        for _ in 0..load.rounds {
            let before = processes.usage(leader)?.cpu;
            let round = load.round(put.clone()).await?;
            let used = processes.usage(leader)?.cpu.saturating_sub(before);
            times.push(used.as_secs_f64() * 1e6 / round.answered().max(1) as f64);
        }
        sizes.push(Size { nodes, cpu_us_per_write: Spread::of(times).unwrap_or_default().median });
        drop(processes);
        fs::remove_dir_all(&dir)?;
    }
    Ok(sizes.windows(2).map(|pair| growth(&pair[0], &pair[1])).collect())
}

/// What each additional peer adds, relative to the smaller cluster.
fn growth(small: &Size, large: &Size) -> Row {
    let added = (large.cpu_us_per_write / small.cpu_us_per_write - 1.0) / (large.nodes - small.nodes) as f64;
    at_most(
        &format!("CPU time of the leader per write, {} → {} nodes: each peer adds", small.nodes, large.nodes),
        added,
        0.25,
    )
}
