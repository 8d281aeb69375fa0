//! Puts and linearizable gets on d-engine and on etcd: the same unary calls of the same client, at the leader.

use std::path::Path;

use cluster_bench::servers::Servers;
use cluster_bench::{Work, name};
use d_engine_harness::load::{Figures, Load, Round};
use three_nodes::Result;

use super::{CLIENTS, Etcd, calls};
use crate::report::{Row, at_least, stated};

const KEYS: u32 = 10_000;

pub(super) async fn measure(options: &Etcd, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let etcd = Servers::of_etcd(&options.etcd, &dir.join("etcd")).await?;
    let ours = Servers::of_d_engine(program, &dir.join("d-engine")).await?;
    for servers in [&ours, &etcd] {
        calls::fill(servers, KEYS).await?;
    }
    let version = etcd.leader().await?.version;
    let mut rows = Vec::new();
    eprintln!("{}", Figures::HEADINGS);
    for (work, what, target) in [(Work::Put, "puts", 2.3), (Work::Get, "linearizable gets", 3.0)] {
        let (figures, ratio) =
            options.compare([&ours, &etcd], async |servers, load| round(servers, work, load).await).await?;
        for (system, figures) in ["d-engine", "etcd"].into_iter().zip(figures) {
            let figures = figures.named(system, name(&work));
            eprintln!("{}", figures.line());
            rows.push(stated(&format!("{what} per second, {CLIENTS} callers: {system}"), figures.median()));
        }
        rows.push(at_least(&format!("{what}: d-engine ÷ etcd {version}"), ratio, target));
    }
    Ok(rows)
}

async fn round(servers: &Servers, work: Work, load: &Load) -> Result<Round> {
    let (mut round, cost) = calls::round(servers, &servers.leader().await?.endpoint, work, KEYS, load).await?;
    round.add_cost(cost);
    Ok(round)
}
