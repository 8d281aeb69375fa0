//! `d_engine::testing::Cluster`, as tests of applications and of state machines use it.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use d_engine::file::FileStorageEngine;
use d_engine::testing::{Cluster, TestError, schedule};
use d_engine::{ApplyResult, Entry, Error, LogId, SnapshotChecksum, SnapshotMetadata, StateMachine};

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_suffers_what_a_test_asks_for_and_agrees_afterwards() {
    let cluster =
        Cluster::builder(3).seed(7).configure(|config| config.request_timeout_ms(1500)).start().await.unwrap();
    assert_eq!((cluster.seed(), cluster.ids()), (7, vec![1, 2, 3]));
    assert_eq!(cluster.faults(9), schedule(7, &[1, 2, 3], 9));
    cluster.suffer(&cluster.faults(1)[0]).await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    leader.put("k", "v").await.unwrap();

    cluster.isolate(leader.id());
    assert_ne!(cluster.wait_for_leader().await.unwrap().id(), leader.id());
    cluster.heal();
    cluster.partition(&[&[1]]);
    cluster.cut(2, 1);
    cluster.weather(5, Duration::from_millis(5));
    cluster.heal();
    cluster.wait_until_ready().await.unwrap();

    cluster.kill(1).await.unwrap();
    assert!(matches!(cluster.node(1), Err(TestError::NotRunning { node: 1 })));
    cluster.restart(1).await.unwrap();
    cluster.shut_down(2).await.unwrap();
    assert_eq!(cluster.nodes().len(), 2);
    cluster.restart(2).await.unwrap();
    cluster.snapshot(2).await.unwrap();
    cluster.wipe(3).await.unwrap();
    assert_eq!(cluster.add().await.unwrap().id(), 4);
    cluster.remove(1).await.unwrap();
    assert!(cluster.directory(4).exists());
    assert_eq!(cluster.digests_agree().await.unwrap().keys, 1);
}

/// The sum of all commands.
#[derive(Default)]
struct Adder {
    state: Mutex<(u64, LogId)>,
}

impl Adder {
    fn state(&self) -> std::sync::MutexGuard<'_, (u64, LogId)> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl StateMachine for Adder {
    fn start(&self) -> Result<(), Error> {
        Ok(())
    }
    fn stop(&self) -> Result<(), Error> {
        Ok(())
    }
    fn is_running(&self) -> bool {
        true
    }
    fn get(&self, _key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(None)
    }
    async fn apply_chunk(&self, chunk: Vec<Entry>) -> Result<(), Error> {
        self.apply(chunk).await.map(|_| ())
    }
    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>, Error> {
        let mut state = self.state();
        let mut results = Vec::new();
        for entry in chunk {
            let text = std::str::from_utf8(&entry.data).map_err(|error| Error::invalid(error.to_string()))?;
            state.0 += text.parse::<u64>().map_err(|error| Error::invalid(error.to_string()))?;
            state.1 = entry.id();
            results.push(ApplyResult::new(entry.index, Bytes::from(state.0.to_string())));
        }
        Ok(results)
    }
    fn read_at(&self, _query: Bytes) -> Result<(Bytes, LogId), Error> {
        let state = self.state();
        Ok((Bytes::from(state.0.to_string()), state.1))
    }
    fn len(&self) -> usize {
        1
    }
    fn last_applied(&self) -> LogId {
        self.state().1
    }
    fn snapshot_metadata(&self) -> Option<SnapshotMetadata> {
        None
    }
    async fn generate_snapshot_data(&self, _dir: PathBuf, _last: LogId) -> Result<SnapshotChecksum, Error> {
        Err(Error::unsupported("snapshots of this machine"))
    }
    async fn apply_snapshot_from_file(&self, _metadata: &SnapshotMetadata, _path: PathBuf) -> Result<(), Error> {
        Err(Error::unsupported("snapshots of this machine"))
    }
    fn flush(&self) -> Result<(), Error> {
        Ok(())
    }
    async fn reset(&self) -> Result<(), Error> {
        *self.state() = Default::default();
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_machine_from_outside_is_replicated() {
    let builder = Cluster::builder(3).stores(|node, directory| {
        let engine = FileStorageEngine::open(directory.join("log"))?;
        Ok(node.storage_engine(Arc::new(engine)).state_machine(Arc::new(Adder::default())))
    });
    let cluster = builder.start().await.unwrap();
    for sum in 1..=3 {
        assert_eq!(cluster.propose("1").await.unwrap().response, sum.to_string());
    }
    assert_eq!(cluster.read("").await.unwrap().response, "3");
    assert_eq!(cluster.answers_agree("").await.unwrap(), "3");
}
