//! Tests of the KV service.

use range_request::{SortOrder, SortTarget};
use request_op::Request::{RequestDeleteRange, RequestPut, RequestRange, RequestTxn};

use super::*;

fn shown(found: &RangeResponse) -> String {
    let pairs: String =
        found.kvs.iter().map(|kv| format!("{}={} ", kv.key.escape_ascii(), kv.value.escape_ascii())).collect();
    format!("{pairs}of {}{}", found.count, if found.more { ", more" } else { "" })
}

pub(super) fn txn(operations: Vec<request_op::Request>) -> TxnRequest {
    TxnRequest {
        success: operations.into_iter().map(|op| RequestOp { request: Some(op) }).collect(),
        ..Default::default()
    }
}

pub(super) fn ranges(done: TxnResponse) -> Vec<RangeResponse> {
    let found = done.responses.into_iter().flat_map(|op| match op.response.unwrap() {
        response_op::Response::ResponseRange(found) => vec![found],
        response_op::Response::ResponseTxn(inner) => ranges(inner),
        _ => Vec::new(),
    });
    found.collect()
}

#[tokio::test]
async fn both_apis_follow_the_configured_limit_on_operations() {
    let raised = |mut config: d_engine::NodeConfig| {
        config.limits.max_txn_ops = 200;
        config
    };
    let etcd = Etcd::of(Cluster::builder(1).configure(raised).start().await.unwrap()).await;
    let puts = |count| txn((0..count).map(|number| RequestPut(put(&format!("{number}"), ""))).collect());
    assert_eq!(etcd.kv().txn(puts(200)).await.unwrap().into_inner().responses.len(), 200);
    let refused = etcd.kv().txn(puts(201)).await;
    assert_eq!(refusal(refused), "InvalidArgument etcdserver: too many operations in txn request");

    let deletes =
        |count| (0..count).fold(d_engine::key_value::Txn::new(), |txn, number| txn.then_delete(format!("{number}")));
    let refused = etcd.node.txn(deletes(201)).await.unwrap_err().to_string();
    assert!(refused.contains("found 201, but the maximum is 200"), "{refused}");
    etcd.node.txn(deletes(200)).await.unwrap();
    assert_eq!(etcd.range(all()).await.count, 0);
}

#[tokio::test]
async fn ranges_are_filtered_then_sorted_then_cut_at_any_revision() {
    let etcd = Etcd::start(1).await;
    assert_eq!(etcd.range(all()).await.header.unwrap().revision, 1);
    for (key, value) in [("b", "1"), ("c", "0"), ("a", "2"), ("b", "3")] {
        etcd.put(key, value).await;
    }
    for (request, expected) in [
        (RangeRequest { limit: 2, ..all() }, "a=2 b=3 of 3, more"),
        (RangeRequest { limit: 3, ..all() }, "a=2 b=3 c=0 of 3"),
        (RangeRequest { limit: 1, sort_order: SortOrder::Descend.into(), ..all() }, "c=0 of 3, more"),
        (RangeRequest { limit: 1, sort_target: SortTarget::Create.into(), ..all() }, "b=3 of 3, more"),
        (RangeRequest { keys_only: true, sort_target: SortTarget::Value.into(), ..all() }, "c= a= b= of 3"),
        (RangeRequest { limit: 1, max_mod_revision: 3, ..all() }, "c=0 of 3"),
        (RangeRequest { count_only: true, ..all() }, "of 3"),
        (RangeRequest { key: bytes("c"), range_end: bytes("a"), ..all() }, "of 0"),
        (RangeRequest { revision: 3, ..all() }, "b=1 c=0 of 2"),
        (RangeRequest { revision: 1, ..all() }, "of 0"),
    ] {
        let found = etcd.range(request.clone()).await;
        assert_eq!((&*shown(&found), found.header.unwrap().revision), (expected, 5), "{request:?}");
    }
}

#[tokio::test]
async fn a_follower_reads_its_own_clients_writes_without_a_quorum_read() {
    let etcd = Etcd::start(3).await;
    for _ in 0..200 {
        let revision = etcd.put("a", "").await;
        let found = etcd.range(RangeRequest { key: bytes("a"), serializable: true, ..Default::default() }).await;
        assert_eq!(found.kvs[0].mod_revision, revision);
    }
}

#[tokio::test]
async fn a_transaction_reads_the_past_and_its_own_writes() {
    let etcd = Etcd::start(1).await;
    let revision = etcd.put("a", "old").await;
    etcd.put("a", "new").await;
    let delete = RequestDeleteRange(DeleteRangeRequest { key: bytes("a"), ..Default::default() });
    let inner = txn(vec![delete.clone(), RequestPut(put("b", "1")), RequestRange(all())]);
    let request =
        txn(vec![RequestRange(all()), delete, RequestTxn(inner), RequestRange(RangeRequest { revision, ..all() })]);
    let found = ranges(etcd.kv().txn(request).await.unwrap().into_inner());
    assert_eq!(found.iter().map(shown).collect::<Vec<_>>(), ["a=new of 1", "b=1 of 1", "a=old of 1"]);
}

#[tokio::test]
async fn a_large_range_in_a_transaction_is_whole() {
    let etcd = Etcd::start(1).await;
    for key in 0..7 {
        etcd.put(&key.to_string(), &"x".repeat(1 << 20)).await;
    }
    let request = txn(vec![RequestRange(all()), RequestPut(put("z", "")), RequestRange(all())]);
    let found = ranges(etcd.kv().txn(request).await.unwrap().into_inner());
    assert_eq!(found.iter().map(|found| (found.kvs.len(), found.more)).collect::<Vec<_>>(), [(7, false), (8, false)]);
}

#[tokio::test]
async fn refusals_have_etcds_codes_and_texts_and_change_nothing() {
    let etcd = Etcd::start(1).await;
    etcd.put("a", "").await;
    let revision = etcd.put("a", "").await;
    etcd.kv().compact(CompactionRequest { revision, physical: true }).await.unwrap();
    let at = |revision| RequestRange(RangeRequest { revision, ..all() });
    for (operation, code, text) in [
        (RequestPut(put("", "")), "InvalidArgument", "key is not provided"),
        (RequestPut(put("z", "")), "InvalidArgument", "duplicate key given in txn request"),
        (RequestPut(put("a", &"x".repeat(1_600_000))), "InvalidArgument", "request is too large"),
        (RequestPut(PutRequest { ignore_value: true, ..put("b", "") }), "InvalidArgument", "key not found"),
        (RequestPut(PutRequest { ignore_value: true, ..put("a", "1") }), "InvalidArgument", "value is provided"),
        (
            RequestPut(PutRequest { ignore_lease: true, lease: 1, ..put("a", "") }),
            "InvalidArgument",
            "lease is provided",
        ),
        (RequestPut(PutRequest { lease: 1, ..put("a", "") }), "NotFound", "requested lease not found"),
        (RequestRange(RangeRequest { sort_order: 9, ..all() }), "InvalidArgument", "invalid sort option"),
        (RequestTxn(txn(vec![at(0); 127])), "InvalidArgument", "too many operations in txn request"),
        (at(1), "OutOfRange", "mvcc: required revision has been compacted"),
        (at(2), "OutOfRange", "mvcc: required revision has been compacted"),
        (at(i64::MAX), "OutOfRange", "mvcc: required revision is a future revision"),
    ] {
        let refused = etcd.kv().txn(txn(vec![RequestPut(put("z", "")), operation])).await;
        assert_eq!(refusal(refused), format!("{code} etcdserver: {text}"));
    }
    assert_eq!(etcd.range(all()).await.header.unwrap().revision, revision);
}

#[tokio::test]
async fn above_the_quota_puts_fail_with_nospace_until_keys_are_deleted() {
    let small = |mut config: d_engine::NodeConfig| {
        config.limits.max_data_bytes = Some(1 << 20);
        config.request_timeout_ms(30_000)
    };
    let etcd = Etcd::of(Cluster::builder(1).configure(small).start().await.unwrap()).await;
    let alarms = async || {
        let mut client = maintenance_client::MaintenanceClient::new(etcd.channel.clone());
        let alarms = client.alarm(AlarmRequest::default()).await.unwrap().into_inner().alarms;
        alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm())).collect::<Vec<_>>()
    };
    etcd.put("large", &"v".repeat(1 << 20)).await;
    let refused = refusal(etcd.kv().put(put("k", &"v".repeat(32 << 10))).await);
    assert_eq!(refused, "ResourceExhausted etcdserver: mvcc: database space exceeded");
    assert_eq!(alarms().await, [(1, AlarmType::Nospace)]);
    etcd.kv().delete_range(DeleteRangeRequest { key: bytes("large"), ..Default::default() }).await.unwrap();
    let cleared = async {
        while !alarms().await.is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, cleared).await.unwrap();
    etcd.put("k", "v").await;
}
