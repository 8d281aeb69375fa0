//! Puts, updates and linearizable gets as unary calls of the etcd API, which are the same for d-engine and etcd.

use std::sync::Arc;

use bytes::Bytes;
use cluster_bench::servers::Servers;
use cluster_bench::{Work, key_of};
use d_engine_etcd::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use d_engine_etcd::proto::etcdserverpb::kv_client::KvClient;
use d_engine_etcd::proto::etcdserverpb::request_op::Request;
use d_engine_etcd::proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use d_engine_harness::load::{Cost, Load, Round};
use three_nodes::Result;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

pub(crate) const VALUE: &[u8] = &[b'v'; 256];
/// The clients share this many connections.
const CONNECTIONS: usize = 10;

/// The connections to one node.
#[derive(Clone)]
pub(crate) struct Pool(Arc<[Channel]>);

impl Pool {
    pub(crate) async fn connect(node: &Endpoint) -> Result<Self> {
        Self::for_clients(node, CONNECTIONS).await
    }

    async fn for_clients(node: &Endpoint, clients: usize) -> Result<Self> {
        let mut channels = Vec::new();
        for _ in 0..CONNECTIONS.min(clients) {
            channels.push(node.connect().await?);
        }
        Ok(Self(channels.into()))
    }

    pub(crate) fn any(&self) -> Channel {
        self.0[fastrand::usize(..self.0.len())].clone()
    }
}

/// Writes each of `keys` keys once.
pub(crate) async fn fill(servers: &Servers, keys: u32) -> Result<()> {
    servers.prepare(keys, |channel, number| call(channel, Work::Put, u64::from(number % keys))).await
}

/// Runs one round against `node`. Also returns what it cost the servers.
pub(crate) async fn round(
    servers: &Servers,
    node: &Endpoint,
    work: Work,
    keys: u32,
    load: &Load,
) -> Result<(Round, Cost)> {
    let pool = Pool::for_clients(node, load.clients).await?;
    let before: Vec<(u32, Cost)> = servers.nodes.pids().into_values().map(|pid| (pid, Cost::of(pid))).collect();
    let any = move |random: u64| call(pool.any(), work, random % u64::from(keys));
    let (round, mut cost) = (load.round(any).await?, Cost::default());
    before.into_iter().for_each(|(pid, before)| cost += Cost::of(pid).since(before));
    Ok((round, cost))
}

async fn call(channel: Channel, work: Work, number: u64) -> std::result::Result<(), Status> {
    let (mut client, key) = (KvClient::new(channel), key_of(number));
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

pub(crate) async fn update(channel: Channel, key: Bytes, value: Bytes) -> std::result::Result<(), Status> {
    let response = KvClient::new(channel).txn(update_request(key, value)).await?;
    if response.get_ref().succeeded { Ok(()) } else { Err(Status::data_loss("a key that was written is missing")) }
}

/// Replaces the value of an existing key in a transaction, as Kubernetes does.
pub(crate) fn update_request(key: Bytes, value: Bytes) -> TxnRequest {
    let exists = Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(0)),
        ..Compare::default()
    };
    let put = Request::RequestPut(PutRequest { key: key.clone(), value, ..PutRequest::default() });
    let get = Request::RequestRange(RangeRequest { key, ..RangeRequest::default() });
    let [success, failure] = [put, get].map(|request| vec![RequestOp { request: Some(request) }]);
    TxnRequest { compare: vec![exists], success, failure }
}
