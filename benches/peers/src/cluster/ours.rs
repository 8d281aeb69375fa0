//! d-engine: three nodes on the file engine, in the callers' process. They are called in process, through a pipelining
//! client, and by unary calls like those of clients in other languages.

use std::path::Path;
use std::rc::Rc;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_bench::{Api, Cluster, Engine, Target, Work};
use prost::Message;
use tonic::transport::Channel;

use super::Data;
use crate::Result;
use crate::peers::locked_version;
use crate::subject::{BY_UNARY_CALLS, Called, Calls, Connect, Measure, Subject};
use crate::unary::{Outcome, Protocol, Unary, unary};

const ALL: &[Work] = &[Work::Put, Work::Get, Work::GetLease, Work::GetLocal];

/// Starts three nodes with their data below `dir`.
pub async fn start(dir: &Path, data: Data) -> Result<Vec<Box<dyn Measure>>> {
    let cluster = Rc::new(Cluster::start(dir, Engine::File).await?);
    let version = locked_version("d-engine").unwrap_or("of this tree");
    let about = |how: &str| format!("{version}, file engine, {how}; acknowledged: synced on a majority");
    let ours = |name, api, how: &str| {
        let system = Ours { api, data, cluster: Rc::clone(&cluster) };
        Subject { name, about: about(how), works: ALL, keys: data.keys, system }.boxed()
    };
    let by_unary_calls = Subject {
        name: BY_UNARY_CALLS,
        about: about("unary calls over ten connections"),
        works: &[Work::Put, Work::Get],
        keys: data.keys,
        system: ByUnaryCalls { data, cluster: Rc::clone(&cluster) },
    };
    Ok(vec![
        ours("d-engine in process", Api::Embedded, "called in process"),
        ours("d-engine by its client", Api::Grpc, "one client for all callers, which batches their calls"),
        by_unary_calls.boxed(),
    ])
}

/// Called in process or by d-engine's client.
struct Ours {
    api: Api,
    data: Data,
    cluster: Rc<Cluster>,
}

#[async_trait(?Send)]
impl Connect for Ours {
    type Calls = Target;

    async fn leader(&self) -> Result<u64> {
        Ok(self.cluster.leader()?.0.id())
    }

    async fn connect(&self, _: u64) -> Result<Target> {
        self.cluster.target(self.api, self.data.keys, self.data.value_bytes)
    }
}

impl Calls for Target {
    async fn call(&self, work: Work, random: u64, _: usize) -> Called {
        Target::call(self, work, random).await.map(drop).map_err(|error| error.to_string())
    }
}

struct ByUnaryCalls {
    data: Data,
    cluster: Rc<Cluster>,
}

#[async_trait(?Send)]
impl Connect for ByUnaryCalls {
    type Calls = Unary<Kv>;

    async fn leader(&self) -> Result<u64> {
        Ok(self.cluster.leader()?.0.id())
    }

    async fn connect(&self, _: u64) -> Result<Unary<Kv>> {
        Unary::at(self.cluster.leader()?.1, self.data)
    }
}

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct PutResponse {}

#[derive(Clone, PartialEq, Message)]
struct GetRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(int32, tag = "2")]
    mode: i32,
}

#[derive(Clone, PartialEq, Message)]
struct GetResponse {
    #[prost(message, optional, tag = "2")]
    record: Option<Record>,
}

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// The part of `proto/d_engine/v1/kv.proto` that the load uses.
struct Kv;

impl Protocol for Kv {
    async fn put(channel: Channel, key: Bytes, value: Bytes) -> Outcome<()> {
        unary(channel, PutRequest { key, value }, "/d_engine.v1.Kv/Put").await.map(|PutResponse {}| ())
    }

    async fn get(channel: Channel, work: Work, key: Bytes) -> Outcome<Option<Bytes>> {
        let mode = match work {
            Work::Put | Work::PutBare | Work::Get => 0,
            Work::GetLocal => 1,
            Work::GetLease => 2,
        };
        let found: GetResponse = unary(channel, GetRequest { key, mode }, "/d_engine.v1.Kv/Get").await?;
        Ok(found.record.map(|record| record.value))
    }
}
