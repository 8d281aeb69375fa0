//! Responses that span several pages, and are encoded as they are sent.

use d_engine_etcd::proto::mvccpb::KeyValue;
use prost::Message as _;
use range_request::{SortOrder, SortTarget};
use request_op::Request::{RequestDeleteRange, RequestPut, RequestRange, RequestTxn};
use serde_json::json;

use super::kv::{ranges, txn};
use super::*;

impl Etcd {
    /// A node that closes connections when 8 MiB of responses are unread.
    async fn with_little_memory() -> Self {
        let configure = |mut config: d_engine::NodeConfig| {
            (config.limits.max_unread_bytes, config.limits.request_timeout_ms) = (4 << 20, 30_000);
            config
        };
        Self::of(Cluster::builder(1).configure(configure).start().await.unwrap()).await
    }

    /// Writes `count` keys in a scrambled order. Returns their records in key order.
    async fn fill(&self, count: usize, value_len: usize) -> Vec<KeyValue> {
        let pair =
            |n: usize| put(&format!("{:05}", n * 7_919 % count), &((n % 97).to_string() + &"x".repeat(value_len)));
        let (puts, mut records) = ((0..count).map(pair).collect::<Vec<_>>(), Vec::new());
        for puts in puts.chunks(((1 << 20) / (value_len + 1)).clamp(1, 128)) {
            let done = self.kv().txn(txn(puts.iter().cloned().map(RequestPut).collect())).await.unwrap();
            let revision = done.into_inner().header.unwrap().revision;
            records.extend(puts.iter().cloned().map(|PutRequest { key, value, .. }| KeyValue {
                key,
                value,
                create_revision: revision,
                mod_revision: revision,
                version: 1,
                lease: 0,
            }));
        }
        records.sort_by(|left, right| left.key.cmp(&right.key));
        records
    }

    async fn range_stream(&self, request: RangeRequest) -> Streaming<RangeStreamResponse> {
        self.kv().range_stream(request).await.unwrap().into_inner()
    }
}

/// Merges the remaining messages, of which only the last may have more than records.
async fn merged(mut stream: Streaming<RangeStreamResponse>) -> RangeResponse {
    let mut merged = RangeResponse::default();
    while let Some(chunk) = stream.message().await.unwrap() {
        assert_eq!((merged.header, merged.more, merged.count), (None, false, 0));
        merged.merge(&chunk.range_response.unwrap().encode_to_vec()[..]).unwrap();
    }
    merged
}

/// The response that etcd specifies: filtered, sorted, and then limited.
fn expected(records: &[KeyValue], request: &RangeRequest) -> RangeResponse {
    let mut kvs: Vec<_> = records.iter().filter(|kv| kv.mod_revision >= request.min_mod_revision).cloned().collect();
    kvs.sort_by(|left, right| {
        let order = match request.sort_target() {
            SortTarget::Mod => left.mod_revision.cmp(&right.mod_revision),
            SortTarget::Value => left.value.cmp(&right.value),
            _ => left.key.cmp(&right.key),
        };
        if request.sort_order() == SortOrder::Descend { order.reverse() } else { order }
    });
    let more = request.limit > 0 && kvs.len() > request.limit as usize;
    kvs.truncate(if more { request.limit as usize } else { usize::MAX });
    kvs.iter_mut().filter(|_| request.keys_only).for_each(|kv| kv.value.clear());
    RangeResponse { header: None, kvs, more, count: records.len() as i64 }
}

fn sorted(target: SortTarget, order: SortOrder) -> RangeRequest {
    RangeRequest { sort_target: target.into(), sort_order: order.into(), ..all() }
}

#[tokio::test]
async fn ranges_of_many_pages_are_filtered_sorted_and_limited_like_small_ones() {
    let etcd = Etcd::with_little_memory().await;
    let records = etcd.fill(900, 11_000).await;
    let revision = records.iter().map(|kv| kv.mod_revision).max().unwrap();
    let newest = records.iter().filter(|kv| kv.mod_revision == revision).count() as i64;
    let now = etcd.put("later", "").await;
    for request in [
        all(),
        RangeRequest { limit: 899, ..all() },
        RangeRequest { limit: 900, ..all() },
        RangeRequest { limit: 200, ..sorted(SortTarget::Key, SortOrder::Descend) },
        RangeRequest { min_mod_revision: 5, ..sorted(SortTarget::Key, SortOrder::Descend) },
        RangeRequest { min_mod_revision: revision, limit: newest, ..all() },
        RangeRequest { min_mod_revision: revision, limit: newest - 1, ..all() },
        RangeRequest { min_mod_revision: now, ..sorted(SortTarget::Mod, SortOrder::None) },
        sorted(SortTarget::Mod, SortOrder::Descend),
        RangeRequest { limit: 1, ..sorted(SortTarget::Mod, SortOrder::Ascend) },
        RangeRequest { limit: 900, keys_only: true, ..sorted(SortTarget::Value, SortOrder::None) },
        RangeRequest { limit: 500, min_mod_revision: 3, ..sorted(SortTarget::Value, SortOrder::Descend) },
    ] {
        let request = RangeRequest { revision, ..request };
        let mut found = etcd.range(request.clone()).await;
        if request.sort_target == 0 && request.sort_order == 0 && request.min_mod_revision == 0 {
            assert!(merged(etcd.range_stream(request.clone()).await).await == found, "{request:?}");
        }
        assert_eq!(found.header.take().unwrap().revision, now);
        assert!(found == expected(&records, &request), "{request:?}");
    }
    for (request, what) in [
        (sorted(SortTarget::Key, SortOrder::Descend), "custom sort orders"),
        (RangeRequest { max_create_revision: 2, ..all() }, "revision filters"),
    ] {
        let refused = async { etcd.kv().range_stream(request).await?.into_inner().message().await };
        assert_eq!(refusal(refused.await), format!("Unimplemented RangeStream does not support {what}"));
    }
    let counted = merged(etcd.range_stream(RangeRequest { count_only: true, ..all() }).await).await;
    assert_eq!((counted.count, counted.kvs.len()), (901, 0));

    etcd.node.keep_history(None).await.unwrap();
    assert!(etcd.range(all()).await.kvs[..900] == records, "without history");
}

#[tokio::test]
async fn a_stalled_reader_delays_nobody_and_keeps_its_revision_through_a_compaction() {
    let etcd = Etcd::with_little_memory().await;
    let records = etcd.fill(100, 100_000).await;
    let endpoint = Channel::from_shared(format!("http://{}", etcd.server.address())).unwrap();
    let slow = endpoint.initial_stream_window_size(1 << 16).connect().await.unwrap();
    let mut stalled = KvClient::new(slow).range_stream(all()).await.unwrap().into_inner();
    let first = stalled.message().await.unwrap().unwrap().range_response.unwrap().kvs;

    stream::iter(0..4).for_each_concurrent(4, async |_| assert!(etcd.range(all()).await.kvs == records)).await;
    let delete = DeleteRangeRequest { key: bytes("\0"), range_end: bytes("\0"), prev_kv: true };
    let deleted = etcd.kv().delete_range(delete).await.unwrap().into_inner();
    assert!(deleted.deleted == 100 && deleted.prev_kvs == records);
    let revision = etcd.put("00099", "new").await;
    etcd.kv().compact(CompactionRequest { revision, physical: true }).await.unwrap();

    let rest = merged(stalled).await;
    assert!([first, rest.kvs].concat() == records);
    assert_eq!((rest.count, rest.header.unwrap().revision), (100, revision - 2));
}

#[tokio::test]
async fn a_delete_whose_response_breaks_off_does_not_claim_that_it_was_rejected() {
    let etcd = Etcd::start(1).await;
    etcd.fill(60, 100_000).await;
    let endpoint = Channel::from_shared(format!("http://{}", etcd.server.address())).unwrap();
    let mut slow = tonic::client::Grpc::new(endpoint.initial_stream_window_size(1 << 16).connect().await.unwrap())
        .max_decoding_message_size(usize::MAX);
    let delete = DeleteRangeRequest { key: bytes("\0"), range_end: bytes("\0"), prev_kv: true };
    let codec = tonic_prost::ProstCodec::<_, DeleteRangeResponse>::default();
    slow.ready().await.unwrap();
    // A streaming call returns before it reads the body.
    let call = slow.server_streaming(Request::new(delete), "/etcdserverpb.KV/DeleteRange".parse().unwrap(), codec);
    let mut response = call.await.unwrap().into_inner();
    etcd.node.keep_history(None).await.unwrap();
    assert_eq!(refusal(response.message().await.map(drop)), "Unavailable etcdserver: request timed out");
}

#[tokio::test]
async fn large_ranges_in_a_transaction_see_the_state_before_or_after_its_writes() {
    let etcd = Etcd::start(3).await;
    let records = etcd.fill(4_200, 0).await;
    let one = RangeRequest { key: bytes("00001"), ..Default::default() };
    let delete = DeleteRangeRequest { key: bytes("00000"), prev_kv: true, ..Default::default() };
    let (last, counted) = (
        RangeRequest { limit: 1, ..sorted(SortTarget::Mod, SortOrder::Descend) },
        RangeRequest { count_only: true, ..all() },
    );
    let inner = txn(vec![RequestDeleteRange(delete), RequestRange(one), RequestRange(last.clone())]);
    let request = txn(vec![RequestRange(all()), RequestTxn(inner), RequestRange(counted), RequestRange(all())]);
    let found = ranges(etcd.kv().txn(request).await.unwrap().into_inner());
    let found: Vec<_> = found.into_iter().map(|found| RangeResponse { header: None, ..found }).collect();
    let after = &records[1..];
    assert!(found[0] == expected(&records, &all()));
    assert!(found[1] == expected(&after[..1], &all()));
    assert!(found[2] == expected(after, &last));
    assert!(found[3] == RangeResponse { count: 4_199, ..Default::default() });
    assert!(found[4] == expected(after, &all()));
}

#[tokio::test]
async fn the_gateway_writes_a_large_response_like_small_ones() {
    let etcd = Etcd::start(1).await;
    etcd.fill(12, 100_000).await;
    let keys = etcd.post("", "kv/range", r#"{"key": "AA==", "range_end": "AA==", "keys_only": true}"#).await;
    let mut kvs = Vec::new();
    for kv in keys["kvs"].as_array().unwrap() {
        kvs.push(etcd.post("", "kv/range", &json!({"key": kv["key"]}).to_string()).await["kvs"][0].take());
    }
    let range = json!({"key": "AA==", "range_end": "AA==", "limit": 11});
    let found = etcd.post("", "kv/range", &range.to_string()).await;
    assert!(found == json!({"header": keys["header"], "kvs": kvs[..11], "more": true, "count": "12"}));

    let nested = json!({"success": [{"request_range": {"key": "YQ=="}}, {"request_txn": {}}]});
    let request = json!({"success": [{"request_range": range}, {"request_txn": nested}]});
    let found = etcd.post("", "kv/txn", &request.to_string()).await;
    assert!(found["responses"][0]["response_range"]["kvs"] == json!(kvs[..11]));
    let small = etcd.post("", "kv/txn", &json!({"success": [{"request_txn": nested}]}).to_string()).await;
    assert_eq!((&found["succeeded"], &found["responses"][1]), (&json!(true), &small["responses"][0]));
}

#[tokio::test]
async fn a_response_above_the_limit_of_grpc_is_refused() {
    let etcd = Etcd::start(1).await;
    etcd.fill(8, 1_000_000).await;
    let multiplied = txn(vec![RequestTxn(txn(vec![RequestRange(all()); 17])); 17]);
    assert!(refusal(etcd.kv().txn(multiplied).await).starts_with("ResourceExhausted d-engine: the response exceeds"));
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_read_survive_a_value_whose_copies_exceed_the_limit() {
    let etcd = Etcd::with_little_memory().await;
    let mut streams = Vec::new();
    for _ in 0..40 {
        let mut watches = etcd.watches("").await;
        assert!(watches.create(watch_all(0)).await.created);
        streams.push(watches);
    }
    let value = "x".repeat(500_000);
    let read = async |mut watches: Watches| watches.next().await.events.remove(0).kv.unwrap().value.len();
    let (_, lens) =
        tokio::join!(etcd.put("large", &value), futures_util::future::join_all(streams.into_iter().map(read)));
    assert_eq!(lens, [value.len(); 40]);
}
