//! Tests of the etcd API, through the ports of in-process nodes. `cargo xtask etcd` runs the third-party suites.

mod auth;
mod cut_off;
mod http;
mod kv;
mod large;
mod lease_permissions;
mod leases;
mod watches;

use std::time::Duration;

use bytes::Bytes;
use d_engine::testing::Cluster;
use d_engine_etcd::EtcdServer;
use d_engine_etcd::proto::etcdserverpb::kv_client::KvClient;
use d_engine_etcd::proto::etcdserverpb::*;
use futures_util::{StreamExt as _, stream};
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

const PATIENCE: Duration = Duration::from_secs(60);

/// The etcd port of one node: a follower, if there is one.
struct Etcd {
    server: EtcdServer,
    channel: Channel,
    node: d_engine::Node,
    cluster: Cluster,
}

impl Etcd {
    async fn start(size: u64) -> Self {
        let patient = |mut config: d_engine::NodeConfig| {
            // No election on a loaded machine: etcd's clients do not repeat writes.
            (config.raft.election_timeout_min_ms, config.raft.election_timeout_max_ms) = (1_500, 3_000);
            config.limits.request_timeout_ms = 30_000;
            config
        };
        Self::of(Cluster::builder(size).configure(patient).start().await.unwrap()).await
    }

    async fn of(cluster: Cluster) -> Self {
        let leader = cluster.wait_for_leader().await.unwrap();
        let node = cluster.nodes().into_iter().find(|node| node.id() != leader.id()).unwrap_or(leader);
        let server = d_engine_etcd::serve(&node, "127.0.0.1:0").await.unwrap();
        let channel = Channel::from_shared(format!("http://{}", server.address())).unwrap().connect().await.unwrap();
        Self { server, channel, node, cluster }
    }

    /// Kills the node after a snapshot, and starts it again.
    async fn restart(self) -> Self {
        let Self { server, cluster, node, .. } = self;
        server.shutdown().await;
        node.snapshot().await.unwrap();
        cluster.kill(node.id()).await.unwrap();
        cluster.restart(node.id()).await.unwrap().wait_ready(PATIENCE).await.unwrap();
        Self::of(cluster).await
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Gives the revision.
    async fn put(&self, key: &str, value: &str) -> i64 {
        self.kv().put(put(key, value)).await.unwrap().into_inner().header.unwrap().revision
    }

    async fn range(&self, request: RangeRequest) -> RangeResponse {
        self.kv().range(request).await.unwrap().into_inner()
    }

    async fn watches(&self, token: &str) -> Watches {
        let (requests, mut queued) = mpsc::unbounded_channel();
        let sent = stream::poll_fn(move |context| queued.poll_recv(context))
            .map(|request| WatchRequest { request_union: Some(request) });
        let mut client = watch_client::WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        Watches { requests, responses: client.watch(with_token(token, sent)).await.unwrap().into_inner() }
    }
}

struct Watches {
    requests: mpsc::UnboundedSender<watch_request::RequestUnion>,
    responses: Streaming<WatchResponse>,
}

impl Watches {
    async fn create(&mut self, request: WatchCreateRequest) -> WatchResponse {
        self.requests.send(watch_request::RequestUnion::CreateRequest(request)).unwrap();
        self.next().await
    }

    async fn next(&mut self) -> WatchResponse {
        tokio::time::timeout(PATIENCE, self.responses.message()).await.unwrap().unwrap().unwrap()
    }
}

fn bytes(text: &str) -> Bytes {
    text.to_owned().into()
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

fn all() -> RangeRequest {
    RangeRequest { key: bytes("\0"), range_end: bytes("\0"), ..Default::default() }
}

fn watch_all(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { range_end: bytes("\0"), start_revision, ..Default::default() }
}

fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

/// Code and text of an error.
fn refusal<T: std::fmt::Debug>(answer: Result<T, Status>) -> String {
    let status = answer.unwrap_err();
    format!("{:?} {}", status.code(), status.message())
}
