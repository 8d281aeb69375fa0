//! The behaviour of a node whose state occupies a lot of memory.
#![cfg(feature = "embedded")]

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};

use d_engine::file::{FileKvStore, FileStorageEngine};
use d_engine::key_value::Delete;
use d_engine::testing::Cluster;
use d_engine::{KvStateMachine, NodeConfig, Result};
use d_engine_core::KvStore;
use futures_util::FutureExt as _;

use crate::support::hooked::{HookedStore, SortedPairs, StoreHooks};
use crate::support::{WITHIN, builder, eventually, purge_beyond, ready, stable_leader, until};

/// Makes a store claim to be large, and pauses a replacement in place until the test lets it continue.
struct Pause {
    is_reached: AtomicBool,
    resume: Mutex<mpsc::Receiver<()>>,
}

impl StoreHooks for Arc<Pause> {
    fn replace_all_in_place(&self, inner: &dyn KvStore, sorted: &mut SortedPairs<'_>) -> Result<()> {
        self.is_reached.store(true, Ordering::SeqCst);
        // Ends when the sender is dropped.
        let _ = self.resume.lock().unwrap().recv();
        inner.replace_all_in_place(sorted)
    }

    fn memory_bytes(&self) -> Option<u64> {
        Some(20 << 20)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_read_waits_for_an_installation_without_blocking_its_thread() {
    let (resume, resumed) = mpsc::channel();
    let pause = Arc::new(Pause { is_reached: AtomicBool::new(false), resume: Mutex::new(resumed) });
    let shared = Arc::clone(&pause);
    let configure = |mut config: NodeConfig| {
        config.snapshot.max_entries_behind = 0;
        config.limits.request_timeout_ms = WITHIN.as_millis() as u64;
        stable_leader(config)
    };
    let cluster = Cluster::builder(3).configure(configure).stores(move |node, dir| {
        let store = HookedStore::new(FileKvStore::open(dir.join("kv"))?, Arc::clone(&shared));
        let log = FileStorageEngine::open(dir.join("log"))?;
        Ok(node.storage_engine(Arc::new(log)).state_machine(Arc::new(KvStateMachine::new(store)?)))
    });
    let cluster = cluster.start().await.unwrap();
    // Dropped before the cluster if an assertion fails.
    let resume = resume;
    let leader = cluster.wait_for_leader().await.unwrap();
    let behind = cluster.ids().into_iter().find(|id| *id != leader.id()).unwrap();
    eventually(|| leader.put("key", "old")).await;
    cluster.wait_until_caught_up().await.unwrap();
    cluster.shut_down(behind).await.unwrap();
    let written = eventually(|| leader.put("key", "new")).await.index;
    for node in cluster.nodes() {
        purge_beyond(&node, written).await;
    }

    let follower = cluster.restart(behind).await.unwrap();
    until("the installation has begun", || pause.is_reached.load(Ordering::SeqCst)).await;
    let mut read = pin!(follower.get_local("key"));
    assert!(read.as_mut().now_or_never().is_none(), "the read reached the store");
    drop(resume);
    assert_eq!(read.await.unwrap().value.as_deref(), Some(&b"new"[..]));
    cluster.digests_agree().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_node_frees_its_log_snapshots_and_checkpoint_after_its_data_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = NodeConfig::for_dir(dir.path());
    config.limits.request_timeout_ms = WITHIN.as_millis() as u64;
    let start = async || ready(builder(config.clone())).await;
    let node = start().await;
    for n in 0..20 {
        eventually(|| node.put(format!("key{n}"), vec![1; 1 << 20])).await;
    }
    eventually(|| node.snapshot()).await;
    node.shutdown().await.unwrap();
    let checkpoint_len = || dir.path().join("kv/checkpoint").metadata().unwrap().len();
    assert!(checkpoint_len() > 20 << 20);

    let node = start().await;
    let deleted = node.delete_range(Delete::prefix("key")).await.unwrap().index;
    until("the log is purged", || node.status().purged >= deleted).await;
    until("the checkpoint is small", || checkpoint_len() < 2 << 20).await;
    until("one snapshot remains", || std::fs::read_dir(dir.path().join("snapshots")).unwrap().count() == 1).await;
    node.shutdown().await.unwrap();
}
