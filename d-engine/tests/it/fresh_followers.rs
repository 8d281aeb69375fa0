//! Callers on a follower see a commit without waiting for a heartbeat or for the next status.

use std::time::{Duration, Instant};

use d_engine::command::KvCommand;
use d_engine::key_value::{Watch, Watched};
use d_engine::testing::Cluster;
use d_engine::{LogId, Node};
use tokio::time::timeout;

use crate::support::{WITHIN, alone_in_memory, eventually, stable_leader};

const HEARTBEAT_MS: u64 = 500;
/// The least time between two statuses that a node publishes unasked: `STATUS_AGE_MAX`, which is private.
const STATUS_INTERVAL: Duration = Duration::from_millis(50);

async fn write(node: &Node) -> LogId {
    eventually(|| node.propose(KvCommand::Put { key: "key".into(), value: "value".into() }.encode())).await.at
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_watches_and_streams_on_a_follower_need_no_heartbeat() {
    let builder = Cluster::builder(3).configure(|config| stable_leader(config).heartbeat_interval_ms(HEARTBEAT_MS));
    let cluster = builder.start().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let follower = cluster.nodes().into_iter().find(|node| node.id() != leader.id()).unwrap();
    // So many that waits for heartbeats would add up to more than the hang guard.
    let repeats = 5 * WITHIN.as_millis() as u64 / HEARTBEAT_MS / 4;
    let steps = async {
        for _ in 0..repeats {
            let at = write(&leader).await;
            eventually(|| follower.wait_applied(at)).await;
        }
        let mut watcher = eventually(|| follower.watch(Watch::key("key"))).await;
        for _ in 0..repeats {
            let written = eventually(|| leader.put("key", "value")).await.revision;
            while !matches!(watcher.next().await.unwrap(), Watched::Changes { revision, .. } if revision >= written) {}
        }
        let mut stream = follower.committed(0).unwrap();
        for _ in 0..repeats {
            let at = write(&leader).await;
            while stream.next(1 << 20).await.unwrap().unwrap().last().unwrap().index < at.index {}
        }
    };
    timeout(WITHIN, steps).await.expect("the follower waits for heartbeats");
}

/// Runs 750 pairs of steps, in each of which two streams wait for different entries. Returns the time of each pair, shortest first.
///
/// A pair whose steps both wait for a status takes at least [`STATUS_INTERVAL`].
async fn times_of_streams_at_different_indexes() -> Vec<Duration> {
    let node = alone_in_memory().await;
    let step = async || {
        let last = write(&node).await.index;
        let next_of = |index| {
            let mut stream = node.committed(index).unwrap();
            async move { stream.next(1).await.unwrap().unwrap()[0].index }
        };
        let writes = async { [write(&node).await, write(&node).await] };
        let (first, second, _) = tokio::join!(next_of(last + 1), next_of(last + 2), writes);
        assert_eq!([first, second], [last + 1, last + 2]);
    };
    let mut times = Vec::new();
    for _ in 0..750 {
        let started = Instant::now();
        timeout(WITHIN, step()).await.expect("a stream hangs");
        timeout(WITHIN, step()).await.expect("a stream hangs");
        times.push(started.elapsed());
    }
    times.sort();
    times
}

/// A busy machine can only make the pairs slower, so this checks the fastest.
#[tokio::test(flavor = "multi_thread")]
async fn streams_at_different_indexes_do_not_wait_for_the_next_status() {
    let fastest = times_of_streams_at_different_indexes().await[0];
    assert!(fastest < STATUS_INTERVAL, "the streams wait for the status: {fastest:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "asserts a speed"]
async fn performance_99_of_100_streams_do_not_wait_for_the_next_status() {
    let times = times_of_streams_at_different_indexes().await;
    let p99 = times[times.len() * 99 / 100];
    assert!(p99 < STATUS_INTERVAL / 2, "some streams wait for the status: {p99:?}");
}
