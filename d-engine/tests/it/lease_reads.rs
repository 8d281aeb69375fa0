//! Lease reads are served immediately while the leader has a lease, and are never older than an earlier response.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use d_engine::cluster::{BootClock, Clock};
use d_engine::{ClientError, Node, NodeConfig, ReadMode, testing};

use crate::support::{WITHIN, eventually, in_memory, show_log};

/// A clock that can be set forward, and at which the node's driver can be held as if its thread were stopped.
#[derive(Default)]
struct TestClock {
    ahead_ms: AtomicU64,
    holds_driver: Mutex<bool>,
    changed: Condvar,
}

impl TestClock {
    fn hold_driver(&self, hold: bool) {
        *self.holds_driver.lock().unwrap() = hold;
        self.changed.notify_all();
    }
}

impl Clock for TestClock {
    fn now(&self) -> Duration {
        if std::thread::current().name().is_some_and(|name| name.ends_with("-loop")) {
            let held = self.holds_driver.lock().unwrap();
            drop(self.changed.wait_while(held, |held| *held).unwrap());
        }
        BootClock.now() + Duration::from_millis(self.ahead_ms.load(Ordering::SeqCst))
    }
}

struct Cluster {
    nodes: Vec<Node>,
    clocks: [Arc<TestClock>; 3],
    network: testing::Cluster,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // A node whose driver is held would not end.
        self.clocks.iter().for_each(|clock| clock.hold_driver(false));
    }
}

async fn cluster(size: u64) -> Cluster {
    show_log();
    // Timeouts that leave time between an isolation and the end of a lease on a busy machine.
    let configure =
        |config: NodeConfig| config.election_timeout_ms(2000, 3000).request_timeout_ms(10_000).lease_reads(true);
    let clocks: [Arc<TestClock>; 3] = Default::default();
    let by_node = clocks.clone();
    let stores = move |node, directory: &Path| {
        let place = (0..3).find(|place| directory.ends_with(format!("n{}", place + 1))).unwrap();
        Ok(in_memory(node).clock(by_node[place].clone()))
    };
    let network = testing::Cluster::builder(size).configure(configure).stores(stores).start().await.unwrap();
    Cluster { nodes: network.nodes(), clocks, network }
}

impl Cluster {
    fn leader(&self) -> usize {
        self.nodes.iter().position(Node::is_leader).expect("a leader")
    }

    fn rest(&self, leader: usize) -> Vec<&Node> {
        self.nodes.iter().enumerate().filter(|(node, _)| *node != leader).map(|(_, node)| node).collect()
    }
}

/// The answer if the calling thread gives it at once, without waiting for another thread.
fn at_once(node: &Node, key: &str) -> Option<Vec<u8>> {
    let call = std::pin::pin!(node.read_key_in_mode(key, ReadMode::Lease));
    match call.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value.unwrap().map(Vec::from),
        Poll::Pending => None,
    }
}

/// Waits until the node answers reads by its lease.
async fn has_lease(node: &Node, key: &str) {
    let held = async {
        while at_once(node, key).is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(WITHIN, held).await.expect("a lease in time");
}

async fn by_lease(node: &Node, key: &str) -> Result<Option<String>, ClientError> {
    let got = node.get_in_mode(key.to_owned(), ReadMode::Lease).await?;
    Ok(got.value.map(|value| String::from_utf8(value.to_vec()).unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_callers_own_thread_reads_a_leader_that_has_a_lease() {
    for size in [1, 3] {
        let cluster = cluster(size).await;
        let leader = cluster.leader();
        cluster.nodes[leader].put("key", "value").await.unwrap();
        has_lease(&cluster.nodes[leader], "key").await;
        assert_eq!(by_lease(&cluster.nodes[leader], "key").await.unwrap().unwrap(), "value");
        for node in cluster.rest(leader) {
            // Cut off, so that the leader's answer cannot come between the question and the look for it.
            cluster.network.isolate(node.id());
            assert_eq!(at_once(node, "key"), None, "who does not lead has no lease");
            cluster.network.heal();
            assert_eq!(by_lease(node, "key").await.unwrap().unwrap(), "value", "and asks the leader");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_leader_answers_by_its_lease_and_not_after_it() {
    let cluster = cluster(3).await;
    let old = cluster.leader();
    let isolated = &cluster.nodes[old];
    isolated.put("key", "old").await.unwrap();
    has_lease(isolated, "key").await;
    cluster.network.isolate(isolated.id());
    assert_eq!(at_once(isolated, "key").unwrap(), b"old", "a lease needs no messages");
    // The driver has not looked at its clock yet: the reader does.
    cluster.clocks[old].ahead_ms.store(2000, Ordering::SeqCst);
    assert_eq!(at_once(isolated, "key"), None, "the lease has ended");
    eventually(|| cluster.rest(old)[0].put("key", "new")).await;
    assert_eq!(at_once(isolated, "key"), None);
    cluster.network.heal();
    assert_eq!(eventually(|| by_lease(isolated, "key")).await.unwrap(), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_threads_are_stopped_does_not_answer_from_a_lease_that_has_ended() {
    let cluster = cluster(3).await;
    let old = cluster.leader();
    let stopped = &cluster.nodes[old];
    stopped.put("key", "old").await.unwrap();
    has_lease(stopped, "key").await;
    cluster.clocks[old].hold_driver(true);
    // Only now can nothing renew the lease any more: what others write afterwards, they write behind its end.
    eventually(|| async {
        let leads = cluster.rest(old).iter().any(|node| node.is_leader());
        if leads {
            Ok(())
        } else {
            tokio::time::sleep(Duration::from_millis(20)).await;
            Err(ClientError::Unknown)
        }
    })
    .await;
    eventually(|| cluster.rest(old)[0].put("key", "new")).await;
    assert!(stopped.is_leader(), "its driver has noticed nothing");
    assert_eq!(at_once(stopped, "key"), None, "but the reader looks at the clock");
    cluster.clocks[old].hold_driver(false);
    assert_eq!(eventually(|| by_lease(stopped, "key")).await.unwrap(), "new");
}

/// Leadership goes round while one writes and readers of all nodes check that they miss nothing that was answered.
#[tokio::test(flavor = "multi_thread")]
async fn no_read_by_lease_is_older_than_what_was_answered_while_leadership_moves() {
    let cluster = cluster(3).await;
    let answered = Arc::new(AtomicU64::new(0));
    let stop = Arc::new(std::sync::atomic::AtomicBool::new(false));
    cluster.nodes[0].put("count", "0").await.unwrap();
    let readers: Vec<_> = cluster
        .nodes
        .iter()
        .cloned()
        .map(|node| {
            let (answered, stop) = (answered.clone(), stop.clone());
            tokio::spawn(async move {
                let mut reads = 0_u64;
                while !stop.load(Ordering::SeqCst) {
                    let floor = answered.load(Ordering::SeqCst);
                    if let Ok(value) = by_lease(&node, "count").await {
                        let value: u64 = value.unwrap().parse().unwrap();
                        assert!(value >= floor, "node {} answered {value} after {floor} was written", node.id());
                        reads += 1;
                    }
                    tokio::task::yield_now().await;
                }
                reads
            })
        })
        .collect();
    let mut count = 0;
    for _ in 0..6 {
        for _ in 0..20 {
            count += 1;
            eventually(|| cluster.nodes[0].put("count", count.to_string())).await;
            answered.store(count, Ordering::SeqCst);
        }
        let Some(leader) = cluster.nodes.iter().position(Node::is_leader) else { continue };
        let to = cluster.nodes[(leader + 1) % 3].id();
        // Refused or abandoned, it is a hand-over all the same: the lease is gone for that term.
        let _ = cluster.nodes[leader].transfer_leadership(to).await;
    }
    stop.store(true, Ordering::SeqCst);
    let mut reads = 0;
    for reader in readers {
        reads += reader.await.unwrap();
    }
    assert!(reads > 100, "{reads} reads are no test");
}
