//! The CPU time that three servers spend on a request. Unlike throughput, it does not include the client, which shares their cores.

use std::path::Path;

use bytes::Bytes;
use cluster_bench::servers::Servers;
use cluster_bench::{Work, key_of};
use d_engine_etcd::proto::etcdserverpb::kv_client::KvClient;
use d_engine_etcd::proto::etcdserverpb::{CompactionRequest, RangeRequest};
use d_engine_harness::load::{Load, Round};
use three_nodes::Result;
use tonic::transport::Channel;

use super::{CLIENTS, Etcd, calls};
use crate::alternate::alternate;
use crate::report::{Row, at_least, stated};

const KEYS: u32 = 10_000;

#[derive(Clone, Copy)]
enum Call {
    Single(Work),
    /// An update as Kubernetes makes it.
    Transaction,
}

pub(super) async fn measure(options: &Etcd, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let etcd = Servers::of_etcd(&options.etcd, &dir.join("etcd")).await?;
    let sides = [Servers::of_d_engine(program, &dir.join("d-engine")).await?, etcd];
    for servers in &sides {
        calls::fill(servers, KEYS).await?;
    }
    let mut rows = Vec::new();
    // Transactions come last, because they replace the values that the gets check.
    for (what, call, rate, target) in [
        ("get", Call::Single(Work::Get), Some(200), 2.2),
        ("put", Call::Single(Work::Put), Some(200), 2.2),
        ("get", Call::Single(Work::Get), None, 2.6),
        ("put", Call::Single(Work::Put), None, 3.5),
        ("2 KiB transaction", Call::Transaction, None, 3.5),
    ] {
        let load = options.load(rate);
        let (figures, _) = alternate(&load, async |side, _| round(&sides[side], call, &load).await).await?;
        let [ours, etcd] = figures.map(|figures| figures.cpu_us_per_call());
        let what = rate.map_or(format!("{what}, {CLIENTS} callers"), |rate| format!("{what}, {rate} per second"));
        rows.push(stated(&format!("CPU µs per {what}: d-engine"), ours));
        rows.push(at_least(&format!("CPU time per {what}: etcd ÷ d-engine"), etcd / ours, target));
    }
    Ok(rows)
}

/// A round of writes also pays for compacting those of the previous round.
async fn round(servers: &Servers, call: Call, load: &Load) -> Result<Round> {
    let leader = servers.leader().await?.endpoint;
    if !matches!(call, Call::Single(Work::Get)) {
        let mut client = KvClient::new(leader.connect().await?);
        let header =
            client.range(RangeRequest { key: key_of(0), ..RangeRequest::default() }).await?.into_inner().header;
        client.compact(CompactionRequest { revision: header.ok_or("no header")?.revision, physical: false }).await?;
    }
    let any = move |channel: Channel, random: u64| async move {
        match call {
            Call::Single(work) => calls::call(channel, work, random % u64::from(KEYS)).await,
            Call::Transaction => {
                calls::update(channel, key_of(random % u64::from(KEYS)), Bytes::from_static(&[b'v'; 2_048])).await
            }
        }
    };
    let (mut round, cost) = calls::round_of(servers, &leader, load, any).await?;
    round.set_cost(cost);
    Ok(round)
}
