//! Nodes on stores that are slow, hang, or fail for a while. Each test has one worker, which no store may block.

mod discards;
mod handover;
#[cfg(unix)]
mod owners;
mod server;

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine::cluster::FailureKind;
use d_engine::key_value::{Delete, Put, Txn, Watch};
use d_engine::testing::Cluster;
use d_engine::{ClientError, Node, NodeConfig, Range, ReadMode};
use futures_util::future::{FutureExt as _, TryFutureExt as _, join_all};
use server::{Fault, Server};

use crate::support::{client_of, eventually, ready, until};

#[tokio::test]
async fn a_cluster_lives_on_slow_stores() {
    live_through(Fault::Slow(Duration::from_millis(30)), false).await;
}

#[tokio::test]
async fn a_cluster_lives_on_stores_that_outlast_its_timeouts() {
    live_through(Fault::Slow(Duration::from_millis(450)), true).await;
}

#[tokio::test]
async fn a_cluster_lives_on_stores_that_are_briefly_away() {
    live_through(Fault::Unavailable, true).await;
}

#[tokio::test]
async fn a_cluster_lives_on_stores_whose_responses_get_lost() {
    live_through(Fault::Unconfirmed, false).await;
}

#[tokio::test]
async fn a_cluster_lives_on_stores_that_must_be_reopened() {
    live_through(Fault::Broken, false).await;
}

/// Runs each kind of request, and a shutdown, snapshot, start, installation, repair and scrub, while every method has the fault.
#[expect(clippy::print_stdout, reason = "the output of a failed test shows its seed")]
async fn live_through(fault: Fault, has_views: bool) {
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("PROPTEST_RNG_SEED={seed}");
    let server = Server::new(has_views);
    let shared = Arc::clone(&server);
    let configure = move |config: NodeConfig| {
        let mut config = shared.configure(config).election_timeout_ms(200, 400);
        (config.limits.request_timeout_ms, config.snapshot.max_entries_behind) = (400, 0);
        (config.repair.automatic, config.repair.scrub_interval_ms) = (true, 500);
        config
    };
    let cluster = &Cluster::builder(3).configure(configure).start().await.unwrap();
    let mut life = Life { cluster, fault, down: None, acknowledged: Vec::new() };
    life.insist(async |node| node.keep_history(Some(Duration::from_secs(600))).await).await;

    server.inject(fault, seed);
    life.send_requests().await;
    life.stop(3).await;
    let missed = cluster.nodes().iter().map(|node| node.status().last).max().unwrap() + 1;
    life.send_requests().await;
    for id in [1, 2] {
        life.insist(async |_| cluster.snapshot(id).await).await;
    }
    // Node 3 must need a snapshot. The first purge gets the fault, and a restart undoes it.
    for id in [1, 2] {
        let purge = async |node: Node| -> Result<(), Box<dyn std::error::Error>> {
            let has_faulted = server.state().faulted.contains("log.purge");
            cluster.snapshot(id).await?;
            let is_purged = cluster.node(id)?.status().purged >= missed;
            // This needs the logs of both nodes, so it fails if one of them has.
            node.put("filler", "x").await?;
            if has_faulted && is_purged { Ok(()) } else { Err("the log is not purged".into()) }
        };
        life.insist(purge).await;
    }
    server.inject(fault, seed + 1);
    life.down = None;
    life.insist(async |_| cluster.node(3).unwrap().get("any").await).await;
    life.send_requests().await;
    life.stop(1).await;
    std::fs::write(cluster.directory(1).join("kv/damage"), "").unwrap();
    server.inject(fault, seed + 2);
    life.down = None;
    life.send_requests().await;
    let expected = "open_log open_data log.persist_entries log.flush log.purge log.read_limited log.summary log.scrub \
        meta.load_hard_state meta.flush meta.scrub kv.get kv.get_many kv.scan kv.write kv.replace_all kv.flush kv.scrub";
    life.insist(async |_| expected.split(' ').find(|it| !server.state().faulted.contains(it)).map_or(Ok(()), Err))
        .await;

    server.heal();
    for id in 1..=3 {
        let found = life.insist(async |_| cluster.node(id).unwrap().range(Range::prefix("once/")).await).await.records;
        assert!(found.iter().all(|record| record.version == 1), "a write was applied twice: {found:?}");
        assert!(life.acknowledged.iter().all(|key| found.iter().any(|record| record.key == key)), "a write is lost");
        assert_eq!(cluster.directory(id).join("damaged").exists(), id == 1, "only damage causes a repair");
    }
    cluster.digests_agree().await.unwrap();
    assert_eq!(Vec::from_iter(&server.state().misplaced), [&""; 0]);
}

struct Life<'a> {
    cluster: &'a Cluster,
    fault: Fault,
    down: Option<u64>,
    acknowledged: Vec<String>,
}

impl Life<'_> {
    async fn send_requests(&mut self) {
        for _ in 0..3 {
            let put = async |node: Node| {
                let key = format!("once/{}", fastrand::u64(..));
                node.put(key.clone(), "x").await.map(|_| key)
            };
            self.acknowledged.push(self.insist(put).await);
        }
        let key = self.acknowledged.last().unwrap();
        self.insist(async |node| node.get(key.clone()).await).await.value.unwrap();
        self.insist(async |node| node.read_key(key).await).await.unwrap();
        let lease = self.insist(async |node| node.lease_grant(Duration::from_secs(600)).await).await.id;
        self.insist(async |node| node.txn(Txn::new().then(Put::new("leased", "x").lease(lease))).await).await;
        self.insist(async |node| node.lease_time_to_live(lease, true).await).await;
        self.insist(async |node| node.delete_range(Delete::prefix("leased")).await).await;
        let count = self.insist(async |node| node.count(Range::prefix("once/")).await).await.count;
        assert!(count >= self.acknowledged.len() as u64);
        self.insist(async |node| node.watch(Watch::all().since(1)).await?.next().await).await;
    }

    async fn stop(&mut self, id: u64) {
        let stopped = self.cluster.shut_down(id).await;
        assert!(stopped.is_ok() || self.fault == Fault::Broken, "{stopped:?}");
        self.down = Some(id);
    }

    /// Retries a call, and meanwhile starts the nodes again as an embedding program would.
    async fn insist<T, E: Display>(&self, call: impl AsyncFn(Node) -> Result<T, E>) -> T {
        let started = Instant::now();
        let check_time = |error: &dyn Display| assert!(started.elapsed() < Duration::from_secs(60), "{error}");
        loop {
            for node in self.cluster.nodes().iter().filter(|node| node.failed().now_or_never().is_some()) {
                let report = node.report();
                assert_eq!(
                    (self.fault, report.failure_kind),
                    (Fault::Broken, Some(FailureKind::Backend)),
                    "{report:?}"
                );
                self.cluster.shut_down(node.id()).await.unwrap_err();
            }
            for id in (1..=3).filter(|id| self.down != Some(*id) && self.cluster.node(*id).is_err()) {
                while let Err(error) = self.cluster.restart(id).await {
                    check_time(&error);
                }
            }
            match call(self.cluster.any()).await {
                Ok(result) => return result,
                Err(error) => check_time(&error),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

async fn alone(server: &Server, dir: &std::path::Path, timeout_ms: u64) -> Node {
    let mut config = server.configure(NodeConfig::new(1, dir).listen("127.0.0.1:0"));
    config.limits.request_timeout_ms = timeout_ms;
    let node = ready(Node::builder(config)).await;
    eventually(|| node.put("k", "v")).await;
    node
}

#[tokio::test]
async fn every_request_keeps_its_deadline_while_the_store_hangs() {
    let (server, dir) = (Server::new(false), tempfile::tempdir().unwrap());
    let node = alone(&server, dir.path(), 300).await;
    server.inject(Fault::Hang, 0);
    let requests = [
        node.get("k").map_ok(drop).boxed(),
        node.get_local("k").map_ok(drop).boxed(),
        node.get_in_mode("k", ReadMode::Lease).map_ok(drop).boxed(),
        node.read_key("k").map_ok(drop).boxed(),
        node.range(Range::prefix("k")).map_ok(drop).boxed(),
        node.count(Range::prefix("k")).map_ok(drop).boxed(),
        node.digest().map_ok(drop).boxed(),
        node.lease_list(0, 0).map_ok(drop).boxed(),
        node.put("other", "v").map_ok(drop).boxed(),
    ];
    for result in tokio::time::timeout(Duration::from_secs(20), join_all(requests)).await.unwrap() {
        assert!(matches!(result, Err(ClientError::Unavailable { .. } | ClientError::Unknown)), "{result:?}");
    }
    assert_eq!(client_of(&node).status_of(node.listen_address().unwrap()).await.unwrap().node, 1);
    server.heal();
    assert_eq!(eventually(|| node.get("k")).await.value.unwrap(), "v");
    until("the node is ready", || node.readiness().is_ok()).await;
    node.shutdown().await.unwrap();
    assert_eq!(Vec::from_iter(&server.state().misplaced), [&""; 0]);
}

#[tokio::test]
async fn the_reads_of_one_client_overlap() {
    let (server, dir) = (Server::new(false), tempfile::tempdir().unwrap());
    let node = alone(&server, dir.path(), 30_000).await;
    let client = client_of(&node);
    server.inject(Fault::Hang, 0);
    let heal = until("64 reads are in the store", || server.state().hanging >= 64).map(|()| server.heal());
    let (reads, ()) = tokio::join!(join_all((0..100).map(|_| client.get("k"))), heal);
    assert!(reads.into_iter().all(|read| read.unwrap().value.unwrap() == "v"));
}

#[tokio::test]
async fn writes_overtake_a_slow_snapshot_by_more_than_its_view_keeps_in_memory() {
    let (server, dir) = (Server::new(false), tempfile::tempdir().unwrap());
    let node = alone(&server, dir.path(), 120_000).await;
    for key in 0..160 {
        node.put(key.to_string(), vec![0; 512 << 10]).await.unwrap();
    }
    server.allow_snapshot_scans(Some(0));
    let overwrite = async {
        for key in 0..160 {
            if key % 16 == 0 {
                server.allow_snapshot_scans(Some(1));
                until("the snapshot scans", || server.state().snapshot_scans == Some(0)).await;
            }
            node.put(key.to_string(), "new").await.unwrap();
        }
        until("the snapshot still waits for the store", || server.state().hanging > 0).await;
        server.allow_snapshot_scans(None);
    };
    let (snapshot, ()) = tokio::join!(node.snapshot(), overwrite);
    assert!(snapshot.unwrap().index + 160 <= node.status().last);
}
