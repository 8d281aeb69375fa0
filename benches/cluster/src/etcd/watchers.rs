//! Many watchers of one key, on all nodes: how long until each has the event of a put, and their memory.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use cluster_bench::servers::{Servers, resident_bytes};
use d_engine_etcd::proto::etcdserverpb::kv_client::KvClient;
use d_engine_etcd::proto::etcdserverpb::watch_client::WatchClient;
use d_engine_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use d_engine_etcd::proto::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use d_engine_harness::load::Spread;
use three_nodes::Result;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::Streaming;
use tonic::transport::Channel;

use super::{CLIENTS, Etcd};
use crate::report::{Row, stated};

const KEY: &str = "watched";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn measure(options: &Etcd, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let servers = Servers::of_d_engine(program, dir).await?;
    let mut writer = KvClient::new(servers.leader().await?.endpoint.connect().await?);
    let (before, started) = (resident_bytes(&servers.nodes), Instant::now());
    let mut streams = Vec::new();
    for (channel, share) in servers.divide(options.watchers, CLIENTS) {
        streams.push(Watches::create(channel, share.len()).await?);
    }
    let created_ms = started.elapsed().as_secs_f64() * 1e3;
    let mut times_ms = Vec::new();
    for _ in 0..options.rounds {
        let put = PutRequest { key: KEY.into(), value: vec![b'v'; 256].into(), ..PutRequest::default() };
        let started = Instant::now();
        let revision = writer.put(put).await?.into_inner().header.map(|header| header.revision);
        let has_event = |response: &WatchResponse| {
            response.events.iter().map(|event| event.kv.as_ref().map(|kv| kv.mod_revision)).eq([revision])
        };
        for stream in &mut streams {
            stream.expect_of_each("its event", has_event).await?;
        }
        times_ms.push(started.elapsed().as_secs_f64() * 1e3);
    }
    let bytes = resident_bytes(&servers.nodes) as f64 - before as f64;
    let what = |figure: &str| format!("{} watchers on {} connections: {figure}", options.watchers, streams.len());
    let median_ms = Spread::of(times_ms).unwrap_or_default().median;
    Ok(vec![
        stated(&what("ms to create them"), created_ms),
        stated(&what("ms from a put until all have its event"), median_ms),
        stated(&what("bytes of memory for each"), bytes / f64::from(options.watchers)),
    ])
}

/// The watches of one client, which share a stream.
struct Watches {
    responses: Streaming<WatchResponse>,
    count: usize,
}

impl Watches {
    async fn create(channel: Channel, count: usize) -> Result<Self> {
        let create =
            RequestUnion::CreateRequest(WatchCreateRequest { key: KEY.into(), ..WatchCreateRequest::default() });
        let requests = tokio_stream::iter(vec![WatchRequest { request_union: Some(create) }; count]);
        let responses = WatchClient::new(channel).watch(requests.chain(tokio_stream::pending())).await?.into_inner();
        let mut watches = Self { responses, count };
        watches.expect_of_each("its confirmation", |response| response.created && !response.canceled).await?;
        Ok(watches)
    }

    /// Receives exactly one response for each watch.
    async fn expect_of_each(&mut self, what: &str, is_expected: impl Fn(&WatchResponse) -> bool) -> Result<()> {
        let mut ids = BTreeSet::new();
        while ids.len() < self.count {
            match timeout(RESPONSE_TIMEOUT, self.responses.message()).await {
                Ok(Ok(Some(response))) if is_expected(&response) && ids.insert(response.watch_id) => {}
                other => return Err(format!("a watcher waited for {what}, and its stream got {other:?}").into()),
            }
        }
        Ok(())
    }
}
