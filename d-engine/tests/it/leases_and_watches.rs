//! Lease expiry on a node, and the watch events that it causes.

use std::time::{Duration, Instant};

use d_engine::coordination::{CoordinationError, Lock};
use d_engine::key_value::{KvChange, Put, Watch, Watched, Watcher};
use d_engine::{ClientError, Range};

use crate::support::{WITHIN, alone_in_memory};

/// The next revision with its changes.
async fn next(watcher: &mut Watcher) -> (u64, Vec<KvChange>) {
    let next = tokio::time::timeout(WITHIN, watcher.next()).await.expect("in time").unwrap();
    match next {
        Watched::Changes { revision, changes, .. } => (revision, changes),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_with_a_ttl_is_removed_after_it_and_a_watcher_sees_both() {
    let node = alone_in_memory().await;
    let mut watcher = node.watch(Watch::key("k")).await.unwrap();
    let (began, ttl) = (Instant::now(), Duration::from_millis(700));
    node.put_with(Put::new("k", "v").ttl(ttl)).await.unwrap();
    let (_, changes) = next(&mut watcher).await;
    assert!(matches!(&changes[..], [KvChange::Put { record, .. }] if record.value == "v"));
    let (_, changes) = next(&mut watcher).await;
    assert!(matches!(&changes[..], [KvChange::Delete { key, .. }] if key == "k"));
    assert!(began.elapsed() >= ttl, "{:?}", began.elapsed());
    assert_eq!(node.get("k").await.unwrap().value, None);
    node.shutdown().await.unwrap();
    assert_eq!(watcher.next().await, Err(ClientError::ShuttingDown));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_from_a_past_revision_sees_everything_since() {
    let node = alone_in_memory().await;
    for n in 0..50 {
        node.put(format!("k{n}"), "v").await.unwrap();
    }
    let mut watcher = node.watch(Watch::all().since(11)).await.unwrap();
    assert_eq!(watcher.revision(), 50);
    for expected in 11..=50 {
        assert_eq!(next(&mut watcher).await.0, expected);
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn who_gives_up_a_lock_delays_nobody_and_a_holder_hears_of_its_loss() {
    let node = alone_in_memory().await;
    let ttl = Duration::from_secs(600);
    let first = node.lock("l", ttl).await.unwrap();
    let (begin, begun) = tokio::sync::oneshot::channel::<()>();
    let late = Lock::acquire_unless(&node, "l", "late", ttl, begun);
    let (late, ()) = tokio::join!(late, async {
        let mut claims = node.watch(Watch::prefix("lock/l/").since(1)).await.unwrap();
        while next(&mut claims).await.0 < 2 {}
        drop(begin);
    });
    assert!(late.unwrap().is_none());
    assert_eq!(node.count(Range::prefix("lock/l/")).await.unwrap().count, 1, "its place is left");

    assert!(first.is_certain());
    node.lease_revoke(first.lease()).await.unwrap();
    let second = tokio::time::timeout(WITHIN, node.lock("l", ttl)).await.expect("in time").unwrap();
    assert!(second.token() > first.token());
    assert!(matches!(first.put("k", "late").await, Err(CoordinationError::Lost { .. })));
    second.release().await.unwrap();
    node.shutdown().await.unwrap();
}
