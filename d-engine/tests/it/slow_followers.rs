//! Followers that store entries at once, but apply them slowly.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine::file::{FileKvStore, FileStorageEngine};
use d_engine::testing::Cluster;
use d_engine::{Error, KvStateMachine, Node};
use futures_util::future::join_all;

use crate::support::faulty::{Fault, Faulty, Step};
use crate::support::{eventually, stable_leader};

/// A slow follower applies at most 500 entries per second.
const ENTRY_TIME: Duration = Duration::from_millis(2);

#[derive(Default)]
struct Slow(AtomicBool);

impl Fault for Slow {
    fn at(&self, _: Step) -> Result<(), Error> {
        Ok(())
    }
    fn entry_time(&self) -> Duration {
        if self.0.load(Ordering::SeqCst) { ENTRY_TIME } else { Duration::ZERO }
    }
}

async fn write(leader: &Node, each: usize) {
    let writer = async |writer: usize| {
        for _ in 0..each {
            leader.put(format!("key/{writer}"), "value").await.unwrap();
        }
    };
    join_all((0..50).map(writer)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_quorum_slows_the_writers_so_that_a_successor_has_little_to_apply() {
    let faults = Arc::new(std::sync::Mutex::new(std::collections::BTreeMap::new()));
    let opened = Arc::clone(&faults);
    let builder = Cluster::builder(3).stores(move |node, directory| {
        let fault = Arc::new(Slow::default());
        opened.lock().unwrap().insert(directory.to_owned(), Arc::clone(&fault));
        let inner = Arc::new(KvStateMachine::new(FileKvStore::open(directory.join("machine"))?)?);
        let log = Arc::new(FileStorageEngine::open(directory.join("log"))?);
        Ok(node.storage_engine(log).state_machine(Arc::new(Faulty { inner, fault })))
    });
    let cluster = builder.configure(|config| stable_leader(config).request_timeout_ms(60_000)).start().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let followers = Vec::from_iter(cluster.nodes().into_iter().filter(|node| node.id() != leader.id()));
    followers
        .iter()
        .for_each(|node| faults.lock().unwrap()[&node.config().node.data_dir].0.store(true, Ordering::SeqCst));

    // Without a limit, nearly all 6,000 would be left.
    write(&leader, 120).await;
    let applied = followers.iter().map(|node| node.status().applied).max().unwrap();
    assert!(applied > 3_000, "{applied} of {} entries", leader.status().commit);

    cluster.kill(leader.id()).await.unwrap();
    eventually(|| followers[0].put("after", "the failover")).await;
}
