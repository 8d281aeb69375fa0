//! The calls of the etcd API. Responses are received in full but hardly decoded, so that the client is not what is measured.

use bytes::Bytes;
use d_engine_etcd::proto::etcdserverpb::request_op::Request;
use d_engine_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use d_engine_etcd::proto::etcdserverpb::{self as pb, RangeRequest};
use d_engine_etcd::proto::{v3electionpb, v3lockpb};
use prost::Message;
use three_nodes::Result;
use tokio_stream::Stream;
use tonic::Streaming;
use tonic::client::Grpc;

use super::{HOUR, PAGE, PREFIX, PREFIX_END, Run, VALUE, key};

/// Any response. Only that of a watch has this field.
#[derive(Message)]
struct Response {
    #[prost(bytes = "bytes", repeated, tag = "11")]
    events: Vec<Bytes>,
}

/// Like [`super::native::calls`].
pub(super) async fn calls(run: &Run, lease: u64, filled: u64) -> f64 {
    // etcd's revisions are one higher.
    let (id, revision) = (lease.cast_signed(), filled.cast_signed() + 1);
    let all = || RangeRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), ..RangeRequest::default() };
    let one = || RangeRequest { key: key(run.keys / 2), ..RangeRequest::default() };
    let page = || RangeRequest { key: key(run.keys / 2), limit: PAGE.into(), ..all() };
    let range = async |what: &str, request: RangeRequest| repeat(run, "KV/Range", what, request).await;
    repeat(run, "KV/Put", "", pb::PutRequest { key: "other".into(), value: VALUE, ..Default::default() }).await;
    let delete = pb::DeleteRangeRequest { key: "other".into(), ..Default::default() };
    repeat(run, "KV/DeleteRange", " of one key", delete).await;
    range(" of one key", one()).await;
    let present = range(", page of 500 keys", page()).await;
    let past = range(", page at a past revision", RangeRequest { revision, ..page() }).await;
    range(", count", RangeRequest { count_only: true, ..all() }).await;
    range(", count at a past revision", RangeRequest { count_only: true, revision, ..all() }).await;
    let mut newest = RangeRequest { limit: 1, ..all() };
    newest.set_sort_target(pb::range_request::SortTarget::Mod);
    newest.set_sort_order(pb::range_request::SortOrder::Descend);
    range(", newest of all keys", newest).await;
    range(" of all keys", all()).await;
    repeat(run, "KV/RangeStream", " of all keys", all()).await;
    repeat(run, "KV/Txn", " that reads a page", txn(Request::RequestRange(page()))).await;
    repeat(run, "KV/Txn", " that reads all keys", txn(Request::RequestRange(all()))).await;
    let grant_and_revoke = async || {
        let id = i64::MAX;
        call(run, "Lease/LeaseGrant", pb::LeaseGrantRequest { id, ttl: HOUR.as_secs().cast_signed() }).await?;
        call(run, "Lease/LeaseRevoke", pb::LeaseRevokeRequest { id }).await
    };
    run.meter.repeat("etcd: `LeaseGrant` and `LeaseRevoke`", grant_and_revoke).await;
    repeat(run, "Lease/LeaseKeepAlive", "", pb::LeaseKeepAliveRequest { id }).await;
    repeat(run, "Lease/LeaseTimeToLive", "", pb::LeaseTimeToLiveRequest { id, keys: false }).await;
    repeat(run, "Lease/LeaseTimeToLive", " with keys", pb::LeaseTimeToLiveRequest { id, keys: true }).await;
    repeat(run, "Lease/LeaseLeases", ", one lease per 100 keys", ()).await;
    repeat(run, "v3lockpb.Lock/Lock", "", v3lockpb::LockRequest { name: "lock".into(), lease: id }).await;
    let campaign = v3electionpb::CampaignRequest { name: "election".into(), lease: id, value: VALUE };
    repeat(run, "v3electionpb.Election/Campaign", "", campaign).await;
    repeat(run, "Cluster/MemberList", "", ()).await;
    for method in ["Status", "Alarm", "Defragment", "Hash", "HashKV", "Snapshot"] {
        repeat(run, &format!("Maintenance/{method}"), "", ()).await;
    }
    run.meter.once("etcd: watch all keys from the first revision", watch(run, 1)).await;
    past / present
}

/// Receives one event for each key, from a native revision on.
pub(super) async fn watch(run: &Run, revision: u64) -> Result<()> {
    let create = pb::WatchCreateRequest {
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
        start_revision: revision.cast_signed() + 1,
        fragment: true,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // The request stream must end, or dropping the responses would not cancel the watch.
    let mut responses = open(run, "Watch/Watch", tokio_stream::once(request)).await?;
    let mut received = 0;
    while received < run.keys {
        received += responses.message().await?.ok_or("the watch has ended")?.events.len() as u64;
    }
    Ok(())
}

pub(super) async fn delete_all(run: &Run, is_in_txn: bool) -> Result<()> {
    let delete = pb::DeleteRangeRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), prev_kv: false };
    match is_in_txn {
        true => call(run, "KV/Txn", txn(Request::RequestDeleteRange(delete))).await,
        false => call(run, "KV/DeleteRange", delete).await,
    }
}

pub(super) async fn compact(run: &Run) -> Result<()> {
    let revision = run.client.history().await?.revision.cast_signed() + 1;
    call(run, "KV/Compact", pb::CompactionRequest { revision, physical: false }).await
}

fn txn(request: Request) -> pb::TxnRequest {
    pb::TxnRequest { success: vec![pb::RequestOp { request: Some(request) }], ..Default::default() }
}

async fn repeat(run: &Run, method: &str, what: &str, request: impl Message + Clone + 'static) -> f64 {
    let name = format!("etcd: `{}`{what}", method.rsplit('/').next().unwrap_or(method));
    run.meter.repeat(&name, async || call(run, method, request.clone()).await).await
}

/// Sends one request, and receives every response.
async fn call(run: &Run, method: &str, request: impl Message + 'static) -> Result<()> {
    let mut responses = open(run, method, tokio_stream::once(request)).await?;
    while responses.message().await?.is_some() {}
    Ok(())
}

async fn open<M: Message + 'static>(
    run: &Run,
    method: &str,
    requests: impl Stream<Item = M> + Send + 'static,
) -> Result<Streaming<Response>> {
    let path = if method.contains('.') { format!("/{method}") } else { format!("/etcdserverpb.{method}") };
    let mut client = Grpc::new(run.etcd.clone()).max_decoding_message_size(usize::MAX);
    client.ready().await?;
    let codec = tonic_prost::ProstCodec::default();
    Ok(client.streaming(tonic::Request::new(requests), path.try_into()?, codec).await?.into_inner())
}
