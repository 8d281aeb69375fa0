//! Puts and linearizable gets on d-engine and on etcd: the same unary calls of the same client, at the leader.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cluster_bench::servers::Servers;
use cluster_bench::{Work, key_of, name};
use d_engine_etcd::proto::etcdserverpb::kv_client::KvClient;
use d_engine_etcd::proto::etcdserverpb::{PutRequest, RangeRequest};
use d_engine_harness::load::{Cost, Figures, Load, Round};
use three_nodes::Result;
use tonic::Status;
use tonic::transport::Channel;

use super::{CLIENTS, Etcd};
use crate::report::{Row, at_least, stated};

const KEYS: u32 = 10_000;
const VALUE: &[u8] = &[b'v'; 256];
/// Connections, which the callers share.
const CONNECTIONS: usize = 10;

pub(super) async fn measure(options: &Etcd, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let etcd = Servers::of_etcd(&options.etcd, &dir.join("etcd")).await?;
    let ours = Servers::of_d_engine(program, &dir.join("d-engine")).await?;
    for servers in [&ours, &etcd] {
        servers.prepare(KEYS, |channel, number| call(channel, Work::Put, number.into())).await?;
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
    let leader = servers.leader().await?.endpoint;
    let channels: Arc<[Channel]> = (0..CONNECTIONS).map(|_| leader.connect_lazy()).collect();
    let before: Vec<(u32, Cost)> = servers.nodes.pids().into_values().map(|pid| (pid, Cost::of(pid))).collect();
    let any = move |random| call(channels[fastrand::usize(..CONNECTIONS)].clone(), work, random);
    let mut round = load.round(any).await?;
    before.into_iter().for_each(|(pid, before)| round.add_cost(Cost::of(pid).since(before)));
    Ok(round)
}

async fn call(channel: Channel, work: Work, number: u64) -> std::result::Result<(), Status> {
    let (mut client, key) = (KvClient::new(channel), key_of(number % u64::from(KEYS)));
    if work == Work::Put {
        return client
            .put(PutRequest { key, value: Bytes::from_static(VALUE), ..PutRequest::default() })
            .await
            .map(drop);
    }
    match &client.range(RangeRequest { key, ..RangeRequest::default() }).await?.get_ref().kvs[..] {
        [found] if found.value == VALUE => Ok(()),
        _ => Err(Status::data_loss("a key that was written is missing or has another value")),
    }
}
