//! etcd: three processes of the `etcd` in PATH, which fsync every write, called over gRPC at the leader.

use std::path::Path;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_bench::Work;
use cluster_bench::servers::Servers;
use d_engine_etcd::proto::etcdserverpb::kv_client::KvClient;
use d_engine_etcd::proto::etcdserverpb::{PutRequest, RangeRequest};
use d_engine_harness::load::Cost;
use tonic::transport::Channel;

use super::Data;
use crate::Result;
use crate::subject::{Connect, Measure, Subject};
use crate::unary::{Outcome, Protocol, Unary};

/// Starts three nodes with their data below `dir`.
pub async fn start(dir: &Path, data: Data) -> Result<Vec<Box<dyn Measure>>> {
    let servers = Servers::of_etcd(Path::new("etcd"), dir).await?;
    let subject = Subject {
        name: "etcd",
        about: format!("{}, three processes; acknowledged: synced on a majority", servers.leader().await?.version),
        // Its serializable reads use the copy of one node. It has no reads by lease.
        works: &[Work::Put, Work::Get, Work::GetLocal],
        keys: data.keys,
        system: Etcd { servers, data },
    };
    Ok(vec![subject.boxed()])
}

struct Etcd {
    servers: Servers,
    data: Data,
}

#[async_trait(?Send)]
impl Connect for Etcd {
    type Calls = Unary<Kv>;

    async fn leader(&self) -> Result<u64> {
        Ok(self.servers.leader().await?.id)
    }

    async fn connect(&self, _: u64) -> Result<Unary<Kv>> {
        Ok(Unary::new(&self.servers.leader().await?.endpoint, self.data))
    }

    fn cost(&self) -> Cost {
        let mut cost = Cost::default();
        self.servers.nodes.pids().into_values().for_each(|pid| cost += Cost::of(pid));
        cost
    }
}

struct Kv;

impl Protocol for Kv {
    async fn put(channel: Channel, key: Bytes, value: Bytes) -> Outcome<()> {
        KvClient::new(channel).put(PutRequest { key, value, ..PutRequest::default() }).await.map(drop)
    }

    async fn get(channel: Channel, work: Work, key: Bytes) -> Outcome<Option<Bytes>> {
        let request = RangeRequest { key, serializable: work == Work::GetLocal, ..RangeRequest::default() };
        let found = KvClient::new(channel).range(request).await?.into_inner();
        Ok(found.kvs.into_iter().next().map(|pair| pair.value))
    }
}
