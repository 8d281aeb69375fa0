//! Watches that resume from the first revision, on quiet prefixes between busy keys. The same client drives etcd and d-engine.

use std::path::Path;
use std::time::Duration;

use cluster_bench::servers::Servers;
use d_engine_etcd::proto::etcdserverpb::kv_client::KvClient;
use d_engine_etcd::proto::etcdserverpb::request_op::Request;
use d_engine_etcd::proto::etcdserverpb::watch_client::WatchClient;
use d_engine_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use d_engine_etcd::proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest};
use three_nodes::Result;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;

use super::VALUE;
use crate::processes::{STEP_TIMEOUT, cpu_time, settle};
use crate::report::{Row, stated};

pub(super) const WATCHES: u32 = 500;
const HOSTS: u32 = 20_000;
const PUTS_PER_TXN: usize = 100;

pub(super) async fn on_etcd(program: &Path, dir: &Path, changes: u32) -> Result<Vec<Row>> {
    let servers = Servers::of_etcd(program, dir).await?;
    write_history(&servers, changes).await?;
    Ok(vec![cpu_row("etcd", &servers).await?])
}

/// Writes changes that no watch covers, and then one for each watch, whose event shows that it has caught up.
pub(super) async fn write_history(servers: &Servers, changes: u32) -> Result<()> {
    let mut client = KvClient::new(servers.leader().await?.endpoint.connect().await?);
    let busy = (0..changes).map(|number| format!("host/{:05}/status", number % HOSTS));
    let keys = busy.chain((0..WATCHES).map(|number| format!("{}/last", quiet(number))));
    let puts = keys.map(|key| PutRequest { key: key.into(), value: VALUE, ..Default::default() });
    let mut operations = puts.map(|put| RequestOp { request: Some(Request::RequestPut(put)) }).peekable();
    while operations.peek().is_some() {
        client
            .txn(TxnRequest { success: operations.by_ref().take(PUTS_PER_TXN).collect(), ..Default::default() })
            .await?;
    }
    settle(&Vec::from_iter(servers.nodes.pids().into_values()), Duration::from_secs(30)).await.map(drop)
}

/// The leader's CPU time until all watches have caught up, without any other load.
pub(super) async fn cpu_row(name: &str, servers: &Servers) -> Result<Row> {
    let leader = [servers.nodes.pids()[&servers.leader().await?.id]];
    let before = cpu_time(&leader)?;
    catch_up(servers).await?;
    let used = cpu_time(&leader)?.saturating_sub(before);
    Ok(stated(&format!("{name}: {WATCHES} resumed watches: CPU time to catch up (s)"), used.as_secs_f64()))
}

/// Resumes the watches on the leader, and waits for the event of each.
pub(super) async fn catch_up(servers: &Servers) -> Result<()> {
    let create = |number| WatchCreateRequest {
        key: format!("{}/", quiet(number)).into(),
        range_end: format!("{}0", quiet(number)).into(),
        start_revision: 2,
        ..Default::default()
    };
    let requests =
        (0..WATCHES).map(create).map(|it| WatchRequest { request_union: Some(RequestUnion::CreateRequest(it)) });
    let mut client = WatchClient::new(servers.leader().await?.endpoint.connect().await?);
    let mut responses = client.watch(tokio_stream::iter(requests)).await?.into_inner();
    let mut events = 0;
    while events < WATCHES as usize {
        let response = timeout(STEP_TIMEOUT, responses.next()).await?.ok_or("the watch stream has ended")??;
        if response.canceled {
            return Err(format!("a resumed watch was cancelled: {}", response.cancel_reason).into());
        }
        events += response.events.len();
    }
    Ok(())
}

fn quiet(number: u32) -> String {
    format!("host/{:05}/config", number * (HOSTS / WATCHES))
}
