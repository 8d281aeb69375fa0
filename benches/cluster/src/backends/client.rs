//! The etcd client of the comparison. It verifies what it reads, and writes incompressible values.

use std::ops::Range;
use std::sync::Arc;

use cluster_bench::servers::Servers;
use d_engine_etcd::proto::etcdserverpb::kv_client::KvClient;
use d_engine_etcd::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use d_engine_etcd::proto::etcdserverpb::request_op::Request;
use d_engine_etcd::proto::etcdserverpb::watch_client::WatchClient;
use d_engine_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use d_engine_etcd::proto::etcdserverpb::{
    CompactionRequest, PutRequest, RangeRequest, RequestOp, SnapshotRequest, TxnRequest, WatchCreateRequest,
    WatchRequest,
};
use three_nodes::Result;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Endpoint;

use super::BACKGROUND_TIMEOUT;
use super::data::Data;
use crate::etcd_calls::{self, Pool};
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
    pool: Pool,
}

impl EtcdClient {
    pub(super) async fn connect(servers: &Servers) -> Result<Self> {
        let leader = servers.leader().await?.endpoint;
        Ok(Self { pool: Pool::connect(&leader.clone().timeout(STEP_TIMEOUT)).await?, leader: leader.into() })
    }

    pub(super) async fn fill(&self, keys: Range<u64>, value_bytes: usize) -> Result<()> {
        let request = move |number| {
            let (key, value) = (key(number).into(), value(number, value_bytes));
            Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })
        };
        let (client, Range { start, end }) = (self.clone(), keys);
        let transaction = move |number| {
            let first = start + number * BULK_OPERATIONS;
            let keys = first..end.min(first + BULK_OPERATIONS);
            let success = keys.map(|number| RequestOp { request: Some(request(number)) }).collect();
            let mut client = KvClient::new(client.pool.any());
            async move { client.txn(TxnRequest { success, ..TxnRequest::default() }).await.map(drop) }
        };
        repeat(BULK_IN_FLIGHT, Until::Count((end - start).div_ceil(BULK_OPERATIONS)), transaction).await.map(drop)
    }

    /// Reads a key at a past revision, or at the current one.
    pub(super) async fn get(self, data: Data, number: u64, revision: Option<i64>) -> Outcome {
        let request =
            RangeRequest { key: key(number).into(), revision: revision.unwrap_or(0), ..RangeRequest::default() };
        match &KvClient::new(self.pool.any()).range(request).await?.get_ref().kvs[..] {
            [found] if revision.is_none_or(|revision| found.mod_revision <= revision) => {
                data.verify(number, &found.value).map_err(Status::data_loss)
            }
            _ => Err(Status::data_loss(format!("{} is missing or too new", key(number)))),
        }
    }

    /// Reads up to `limit` keys and counts the rest, starting at `from`. The range must contain `count` keys, from `first` on.
    pub(super) async fn page(self, from: u64, limit: u64, first: u64, count: u64) -> Outcome {
        let request = RangeRequest {
            key: key(from).into(),
            range_end: KEYS_END.into(),
            limit: limit.cast_signed(),
            ..RangeRequest::default()
        };
        let page = KvClient::new(self.pool.any()).range(request).await?.into_inner();
        let first = key(first);
        let is_right = page.count == count.cast_signed()
            && page.kvs.len() as u64 == limit.min(count)
            && page.kvs.first().is_some_and(|found| found.key == first);
        if is_right { Ok(()) } else { Err(Status::data_loss(format!("expected {count} keys, starting at {first}"))) }
    }

    /// Watches all keys until it has received these revisions, each of which must have one event.
    pub(super) async fn watch(self, mut revisions: Range<i64>) -> Outcome {
        let create = WatchCreateRequest {
            key: key(0).into(),
            range_end: KEYS_END.into(),
            start_revision: revisions.start,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut client = WatchClient::new(self.pool.any()).max_decoding_message_size(usize::MAX);
        // The request stream must end, or dropping the responses would not cancel the watch.
        let mut responses = client.watch(tokio_stream::once(request)).await?.into_inner();
        while !revisions.is_empty() {
            let next = timeout(STEP_TIMEOUT, responses.message()).await;
            let response = next.map_err(|_| Status::deadline_exceeded("the watch has stalled"))??;
            let response = response.filter(|response| !response.canceled);
            let events = response.ok_or_else(|| Status::aborted("the watch was cancelled"))?.events;
            for (event, revision) in events.into_iter().zip(&mut revisions) {
                if event.kv.is_none_or(|record| record.mod_revision != revision) {
                    return Err(Status::data_loss(format!("the watch has skipped revision {revision}")));
                }
            }
        }
        Ok(())
    }

    /// Creates a key directly after the key with this number. `serial` distinguishes it from others in that place.
    pub(super) async fn insert_after(&self, number: u64, serial: usize) -> Outcome {
        let request = PutRequest { key: format!("{}/{serial}", key(number)).into(), ..PutRequest::default() };
        KvClient::new(self.pool.any()).put(request).await.map(drop)
    }

    pub(super) async fn put(self, data: Data, number: u64) -> Outcome {
        let (key, value) = data.put(number);
        let request = PutRequest { key: key.into(), value, ..PutRequest::default() };
        KvClient::new(self.pool.any()).put(request).await.map(drop)
    }

    pub(super) async fn update(self, number: u64, seed: u64) -> Outcome {
        etcd_calls::update(self.pool.any(), key(number).into(), value(seed, 2_048)).await
    }

    pub(super) async fn revision(&self) -> Result<i64> {
        let request = RangeRequest { key: key(0).into(), ..RangeRequest::default() };
        let response = KvClient::new(self.pool.any()).range(request).await?;
        Ok(response.into_inner().header.ok_or("a response has no header")?.revision)
    }

    /// etcd responds once it has removed the revisions; d-engine removes them afterwards.
    pub(super) async fn compact(self, revision: i64) -> Outcome {
        let channel = Endpoint::clone(&self.leader).timeout(BACKGROUND_TIMEOUT).connect_lazy();
        KvClient::new(channel).compact(CompactionRequest { revision, physical: true }).await.map(drop)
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
}
