//! The etcd client of the comparison. It verifies what it reads, and writes incompressible values.

use std::ops::Range;
use std::sync::Arc;

use cluster_bench::servers::Servers;
use d_engine_etcd::proto::etcdserverpb::kv_client::KvClient;
use d_engine_etcd::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use d_engine_etcd::proto::etcdserverpb::request_op::Request;
use d_engine_etcd::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, SnapshotRequest, TxnRequest,
};
use three_nodes::Result;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::VALUE_BYTES;
use crate::etcd::calls::{self, CONNECTIONS};
use crate::processes::STEP_TIMEOUT;
use crate::repeat::{Until, repeat};
use crate::writes::{KEYS_END, key, value};

/// Operations per transaction of a bulk change; etcd allows 128.
const BULK_OPERATIONS: u64 = 100;
const BULK_IN_FLIGHT: usize = 8;

type Outcome = std::result::Result<(), Status>;

/// Connections to the leader. Keys are named by their numbers.
#[derive(Clone)]
pub(super) struct EtcdClient {
    leader: Arc<Endpoint>,
    channels: Arc<[Channel]>,
}

impl EtcdClient {
    pub(super) async fn connect(servers: &Servers) -> Result<Self> {
        let (leader, mut channels) = (servers.leader().await?.endpoint, Vec::new());
        for _ in 0..CONNECTIONS {
            channels.push(leader.clone().timeout(STEP_TIMEOUT).connect().await?);
        }
        Ok(Self { leader: leader.into(), channels: channels.into() })
    }

    pub(super) async fn fill(&self, keys: Range<u64>, value_bytes: usize) -> Result<()> {
        self.bulk(keys, move |number| {
            let (key, value) = (key(number).into(), value(number, value_bytes));
            Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })
        })
        .await
    }

    /// Deletes each key separately, as the consumers of a queue do.
    pub(super) async fn delete(&self, keys: Range<u64>) -> Result<()> {
        self.bulk(keys, |number| {
            Request::RequestDeleteRange(DeleteRangeRequest { key: key(number).into(), ..DeleteRangeRequest::default() })
        })
        .await
    }

    async fn bulk(&self, keys: Range<u64>, request: impl Fn(u64) -> Request + Clone + Send + 'static) -> Result<()> {
        let (client, Range { start, end }) = (self.clone(), keys);
        let transaction = move |number| {
            let first = start + number * BULK_OPERATIONS;
            let keys = first..end.min(first + BULK_OPERATIONS);
            let success = keys.map(|number| RequestOp { request: Some(request(number)) }).collect();
            let mut client = KvClient::new(client.channel());
            async move { client.txn(TxnRequest { success, ..TxnRequest::default() }).await.map(drop) }
        };
        repeat(BULK_IN_FLIGHT, Until::Count((end - start).div_ceil(BULK_OPERATIONS)), transaction).await.map(drop)
    }

    /// Reads a key that has not changed since [`fill`](Self::fill).
    pub(super) async fn get(self, number: u64) -> Outcome {
        let request = RangeRequest { key: key(number).into(), ..RangeRequest::default() };
        match &KvClient::new(self.channel()).range(request).await?.get_ref().kvs[..] {
            [found] if found.value == value(number, VALUE_BYTES) => Ok(()),
            _ => Err(Status::data_loss(format!("{} is missing or has another value", key(number)))),
        }
    }

    /// Reads up to `limit` keys and counts the rest, starting at `from`. The range must contain the keys `expected`.
    pub(super) async fn page(self, from: u64, limit: u64, expected: Range<u64>) -> Outcome {
        let request = RangeRequest {
            key: key(from).into(),
            range_end: KEYS_END.into(),
            limit: limit.cast_signed(),
            ..RangeRequest::default()
        };
        let page = KvClient::new(self.channel()).range(request).await?.into_inner();
        let (first, count) = (key(expected.start), expected.end - expected.start);
        let is_right = page.count == count.cast_signed()
            && page.kvs.len() as u64 == limit.min(count)
            && page.kvs.first().is_some_and(|found| found.key == first);
        if is_right { Ok(()) } else { Err(Status::data_loss(format!("expected {count} keys, starting at {first}"))) }
    }

    pub(super) async fn put(self, number: u64, seed: u64) -> Outcome {
        let request = PutRequest { key: key(number).into(), value: value(seed, VALUE_BYTES), ..PutRequest::default() };
        KvClient::new(self.channel()).put(request).await.map(drop)
    }

    pub(super) async fn update(self, number: u64, seed: u64) -> Outcome {
        calls::update(self.channel(), key(number).into(), value(seed, 2_048)).await
    }

    /// Compacts all history. etcd responds once it has removed the revisions; d-engine removes them afterwards.
    pub(super) async fn compact(&self) -> Result<()> {
        let mut client = KvClient::new(self.leader.connect().await?);
        let response = client.range(RangeRequest { key: key(0).into(), ..RangeRequest::default() }).await?;
        let revision = response.into_inner().header.ok_or("a response has no header")?.revision;
        client.compact(CompactionRequest { revision, physical: true }).await?;
        Ok(())
    }

    /// Downloads a snapshot on a connection of its own, as `etcdctl snapshot save` does, and returns its size in bytes.
    pub(super) async fn download_snapshot(&self) -> Result<u64> {
        let mut client = MaintenanceClient::new(self.leader.connect().await?);
        let (mut chunks, mut bytes) = (client.snapshot(SnapshotRequest {}).await?.into_inner(), 0);
        while let Some(chunk) = chunks.message().await? {
            bytes += chunk.blob.len() as u64;
        }
        Ok(bytes)
    }

    fn channel(&self) -> Channel {
        self.channels[fastrand::usize(..self.channels.len())].clone()
    }
}
