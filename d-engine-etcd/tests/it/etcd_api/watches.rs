//! Tests of the Watch service.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_progress_answer_follows_exactly_the_events_up_to_its_revision() {
    let etcd = Etcd::start(3).await;
    let mut watches = etcd.watches("").await;
    for request in [watch_all(0), watch_all(0), WatchCreateRequest { key: bytes("quiet"), ..Default::default() }] {
        assert!(watches.create(request).await.created);
    }
    let write = stream::iter(0..2_000).for_each_concurrent(8, async |_| _ = etcd.put("a", "").await);
    let read = async {
        let mut seen = [1, 1];
        while seen != [2_001; 2] {
            watches.requests.send(watch_request::RequestUnion::ProgressRequest(WatchProgressRequest {})).unwrap();
            let mut response = watches.next().await;
            while let Ok(id) = usize::try_from(response.watch_id) {
                for event in response.events {
                    seen[id] += 1;
                    assert_eq!(event.kv.unwrap().mod_revision, seen[id]);
                }
                response = watches.next().await;
            }
            assert_eq!(seen, [response.header.unwrap().revision; 2]);
        }
    };
    tokio::join!(write, read);
}

#[tokio::test]
async fn a_watch_begins_before_a_restart_but_not_before_a_compaction() {
    let etcd = Etcd::start(1).await;
    for value in ["2", "3", "4"] {
        etcd.put("a", value).await;
    }
    etcd.kv().compact(CompactionRequest { revision: 3, physical: false }).await.unwrap();
    let etcd = etcd.restart().await;
    let mut watches = etcd.watches("").await;
    assert!(watches.create(watch_all(2)).await.created);
    let ended = watches.next().await;
    assert_eq!((ended.canceled, ended.compact_revision), (true, 3));
    watches.create(WatchCreateRequest { prev_kv: true, ..watch_all(4) }).await;
    let event = watches.next().await.events.remove(0);
    assert_eq!([event.prev_kv.unwrap().value, event.kv.unwrap().value], ["3", "4"]);
    etcd.server.shutdown().await;
    assert_eq!(refusal(watches.responses.message().await), "Unavailable etcdserver: server stopped");
}

#[tokio::test]
async fn a_client_that_pauses_gets_every_large_revision_whole_and_once() {
    let etcd = Etcd::start(1).await;
    let mut watches = etcd.watches("").await;
    watches.create(WatchCreateRequest { prev_kv: true, ..watch_all(0) }).await;
    let value = "x".repeat(300_000);
    let success =
        ["a", "b", "c"].map(|key| RequestOp { request: Some(request_op::Request::RequestPut(put(key, &value))) });
    // More than the machine keeps in memory for a watcher, in revisions of two messages each.
    for _ in 0..100 {
        etcd.kv().txn(TxnRequest { success: success.to_vec(), ..Default::default() }).await.unwrap();
    }
    for revision in 2..102 {
        let events = watches.next().await.events;
        assert_eq!(events.into_iter().map(|event| event.kv.unwrap().mod_revision).collect::<Vec<_>>(), [revision; 3]);
    }
}

#[tokio::test]
async fn a_large_revision_arrives_in_fragments_on_request() {
    let (etcd, value) = (Etcd::start(1).await, "x".repeat(600_000));
    for key in ["k1", "k2", "k3"] {
        etcd.put(key, &value).await;
    }
    let mut watches = etcd.watches("").await;
    watches.create(WatchCreateRequest { prev_kv: true, fragment: true, ..watch_all(0) }).await;
    etcd.kv()
        .delete_range(DeleteRangeRequest { key: bytes("k"), range_end: bytes("l"), prev_kv: false })
        .await
        .unwrap();
    for (keys, is_continued) in [(&["k1", "k2"][..], true), (&["k3"], false)] {
        let response = watches.next().await;
        assert_eq!((response.fragment, response.header.unwrap().revision), (is_continued, 5));
        assert_eq!(response.events.into_iter().map(|event| event.prev_kv.unwrap().key).collect::<Vec<_>>(), keys);
    }
}

#[tokio::test]
async fn a_watch_that_cannot_be_is_refused_and_the_stream_goes_on() {
    let etcd = Etcd::start(1).await;
    let mut watches = etcd.watches("").await;
    let deletes = WatchCreateRequest {
        watch_id: 7,
        filters: vec![watch_create_request::FilterType::Noput.into()],
        ..watch_all(0)
    };
    assert_eq!(watches.create(deletes.clone()).await.watch_id, 7);
    let empty = WatchCreateRequest { key: bytes("b"), range_end: bytes("a"), ..Default::default() };
    for (request, why) in
        [(deletes, "mvcc: duplicate watch ID provided on the WatchStream"), (empty, "mvcc: watcher range is empty")]
    {
        let refused = watches.create(request).await;
        assert_eq!(
            (refused.created, refused.canceled, refused.watch_id, &*refused.cancel_reason),
            (true, true, -1, why)
        );
    }
    etcd.put("a", "").await;
    etcd.node.delete("a").await.unwrap();
    assert_eq!(watches.next().await.events.remove(0).kv.unwrap().mod_revision, 3);
}
