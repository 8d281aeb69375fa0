//! d-engine's whole `Node`: three on the memory engine, connected by a router in memory, with a state machine that counts.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_bench::Work;
use d_engine::cluster::LocalRouter;
use d_engine::mem::MemStorageEngine;
use d_engine::{Node, NodeBuilder, NodeConfig};
use d_engine_core::{Entry, Error, LogId, SnapshotChecksum, SnapshotMetadata, StateMachine};
use tokio::sync::watch;

use crate::Result;
use crate::subject::{Called, Calls, Connect, Measure, Subject};

const READY: Duration = Duration::from_secs(30);

/// Counts the commands.
#[derive(Default)]
struct Counter {
    applied: Mutex<(LogId, usize)>,
}

impl Counter {
    fn now(&self) -> (LogId, usize) {
        *self.applied.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl StateMachine for Counter {
    fn start(&self) -> std::result::Result<(), Error> {
        Ok(())
    }

    fn stop(&self) -> std::result::Result<(), Error> {
        Ok(())
    }

    fn is_running(&self) -> bool {
        true
    }

    fn get(&self, _: &[u8]) -> std::result::Result<Option<Vec<u8>>, Error> {
        Ok(None)
    }

    async fn apply_chunk(&self, chunk: Vec<Entry>) -> std::result::Result<(), Error> {
        if let Some(last) = chunk.last() {
            let mut applied = self.applied.lock().unwrap_or_else(PoisonError::into_inner);
            *applied = (LogId { term: last.term, index: last.index }, applied.1 + chunk.len());
        }
        Ok(())
    }

    fn never_waits(&self) -> bool {
        true
    }

    fn len(&self) -> usize {
        self.now().1
    }

    fn last_applied(&self) -> LogId {
        self.now().0
    }

    fn snapshot_metadata(&self) -> Option<SnapshotMetadata> {
        None
    }

    async fn generate_snapshot_data(&self, dir: PathBuf, _: LogId) -> std::result::Result<SnapshotChecksum, Error> {
        let commands = (self.now().1 as u64).to_le_bytes();
        std::fs::write(dir.join("snapshot"), commands)?;
        // Nothing verifies the checksum here.
        let mut sum = [1; 32];
        sum[..commands.len()].copy_from_slice(&commands);
        Ok(SnapshotChecksum::new(sum))
    }

    async fn apply_snapshot_from_file(&self, _: &SnapshotMetadata, path: PathBuf) -> std::result::Result<(), Error> {
        Err(Error::unsupported(format!("no replica lags far enough to read {}", path.display())))
    }

    fn flush(&self) -> std::result::Result<(), Error> {
        Ok(())
    }

    async fn reset(&self) -> std::result::Result<(), Error> {
        *self.applied.lock().unwrap_or_else(PoisonError::into_inner) = Default::default();
        Ok(())
    }
}

pub async fn start() -> Result<Vec<Box<dyn Measure>>> {
    let router = LocalRouter::new();
    let (stop, shutdown) = watch::channel(());
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let mut config = NodeConfig::new(id, "unused")
            .peers((1..=3).map(|node| (node, format!("in-process:{node}"))))
            .advertise(format!("in-process:{id}"))
            .allow_unsafe_voters(true);
        config.snapshot.entries = super::SNAPSHOT_ENTRIES;
        let node = NodeBuilder::new(config, shutdown.clone())
            .storage_engine(Arc::new(MemStorageEngine::new()))
            .state_machine(Arc::new(Counter::default()))
            .in_process(&router)
            .start()
            .await?;
        nodes.push(Arc::new(node));
    }
    for node in &nodes {
        node.wait_ready(READY).await?;
    }
    let subject = Subject {
        name: "d-engine consensus",
        about: "of this tree, memory engine; acknowledged: in the memory of a majority".to_owned(),
        works: &[Work::Put],
        keys: 0,
        system: Ours { nodes, _stop: stop },
    };
    Ok(vec![subject.boxed()])
}

struct Ours {
    nodes: Vec<Arc<Node>>,
    _stop: watch::Sender<()>,
}

#[async_trait(?Send)]
impl Connect for Ours {
    type Calls = Arc<Node>;

    async fn leader(&self) -> Result<u64> {
        // A cluster of two nodes would have less work.
        if let Some(why) = self.nodes.iter().find_map(|node| node.status().failure.clone()) {
            return Err(why.into());
        }
        Ok(self.nodes.iter().find(|node| node.is_leader()).ok_or("none of three nodes leads")?.id())
    }

    async fn connect(&self, leader: u64) -> Result<Arc<Node>> {
        Ok(self.nodes.iter().find(|node| node.id() == leader).cloned().ok_or("the leader is none of the nodes")?)
    }
}

impl Calls for Arc<Node> {
    async fn call(&self, _: Work, random: u64, _: usize) -> Called {
        let command = Bytes::copy_from_slice(&random.to_le_bytes());
        self.propose(command).await.map(drop).map_err(|error| error.to_string())
    }
}
