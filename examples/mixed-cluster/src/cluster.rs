//! The cluster, with one node on each kind of storage, and the operations on it.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use d_engine::{Client, Node, NodeConfig, Operation};
use d_engine_harness::processes::free_ports;
use three_nodes::{Result, grpc_client, member, write_through};

use crate::storage::{ALL, Storage};

/// The timeout of each step.
const WITHIN: Duration = Duration::from_secs(60);

pub(crate) struct Cluster {
    /// The running nodes.
    nodes: BTreeMap<Storage, Node>,
    peers: Vec<(u64, String)>,
    client: Client,
    written: usize,
    dir: tempfile::TempDir,
}

impl Cluster {
    pub(crate) async fn start() -> Result<Self> {
        let addresses = Vec::from_iter(free_ports(ALL.len())?.into_iter().map(|port| format!("127.0.0.1:{port}")));
        let client = grpc_client(addresses.clone())?;
        let peers = (1..).zip(addresses).collect();
        let mut cluster = Self { nodes: BTreeMap::new(), peers, client, written: 0, dir: tempfile::tempdir()? };
        cluster.start_all().await?;
        Ok(cluster)
    }

    fn id(storage: Storage) -> u64 {
        storage as u64 + 1
    }

    fn dir_of(&self, storage: Storage) -> PathBuf {
        self.dir.path().join(format!("n{}", Self::id(storage)))
    }

    fn address(&self, storage: Storage) -> &str {
        &self.peers[storage as usize].1
    }

    fn node(&self, storage: Storage) -> Result<&Node> {
        self.nodes.get(&storage).ok_or_else(|| format!("the node on {} is stopped", storage.name()).into())
    }

    async fn run(&mut self, storage: Storage, mut config: NodeConfig) -> Result<()> {
        // The log is purged up to each snapshot, so that a node without these entries needs the snapshot.
        config.snapshot.max_entries_behind = 0;
        self.nodes.insert(storage, storage.start(config).await?);
        Ok(())
    }

    pub(crate) async fn start_one(&mut self, storage: Storage) -> Result<()> {
        let config = member(Self::id(storage), &self.peers, self.dir.path())?;
        self.run(storage, config).await
    }

    pub(crate) async fn start_all(&mut self) -> Result<()> {
        for storage in ALL {
            self.start_one(storage).await?;
        }
        for storage in ALL {
            self.node(storage)?.wait_ready(WITHIN).await?;
        }
        Ok(())
    }

    pub(crate) async fn stop(&mut self, storage: Storage) -> Result<()> {
        if let Some(node) = self.nodes.remove(&storage) {
            node.shutdown().await?;
        }
        Ok(())
    }

    pub(crate) async fn stop_all(&mut self) -> Result<()> {
        for storage in ALL {
            self.stop(storage).await?;
        }
        Ok(())
    }

    /// Writes this number of times; some writes overwrite earlier ones.
    pub(crate) async fn write(&mut self, keys: usize) -> Result<()> {
        for _ in 0..keys {
            self.written += 1;
            let key = format!("key {:03}", self.written % 150);
            write_through(&self.client, &key, &format!("value {}", self.written)).await?;
        }
        Ok(())
    }

    /// Fails unless all nodes have the same state, once each has applied all committed writes.
    pub(crate) async fn check_states(&self) -> Result<()> {
        let mut found = Vec::new();
        for storage in ALL {
            let node = self.node(storage)?;
            node.wait_ready(WITHIN).await?;
            until("a linearizable read is answered", async || node.get("key 001").await.is_ok()).await?;
            found.push((storage.name(), node.digest().await?.digest));
        }
        if found.iter().all(|(_, digest)| *digest == found[0].1) {
            Ok(())
        } else {
            Err(format!("the states differ: {found:?}").into())
        }
    }

    /// Transfers leadership to the node on this storage.
    pub(crate) async fn lead(&self, storage: Storage) -> Result<()> {
        let (to, id) = (self.node(storage)?, Self::id(storage));
        // Leadership may change meanwhile: ask again.
        until("the node leads", async || {
            let _ = if to.is_leader() { None } else { self.client.operate(Operation::Transfer { to: id }).await.err() };
            to.is_leader()
        })
        .await
    }

    /// Deletes the directory of a node and restarts it. The others have purged their logs by then, so it needs the leader's snapshot.
    pub(crate) async fn wipe(&mut self, storage: Storage, leader: Storage) -> Result<()> {
        let id = Self::id(storage);
        self.stop(storage).await?;
        fs::remove_dir_all(self.dir_of(storage))?;
        for node in self.nodes.values() {
            until("the log is purged", async || {
                let _ = self.client.put("any", "more").await;
                let made = node.snapshot().await.map_or(u64::MAX, |made| made.index);
                made <= node.status().purged
            })
            .await?;
        }
        self.lead(leader).await?;
        let address = self.address(storage).to_owned();
        let config = NodeConfig::new(id, self.dir_of(storage)).listen(&address).join(self.address(leader));
        self.run(storage, config).await?;
        let replace = Operation::Replace { old: id, node: id, address, promote: true };
        until("the node is taken in again", async || self.client.operate(replace.clone()).await.is_ok()).await?;
        let node = self.node(storage)?;
        let leader = self.node(leader)?;
        until("the node votes, and has a snapshot that it did not make", async || {
            let members = leader.status().members;
            let votes = members.iter().any(|member| member.node == id && member.is_voter());
            votes && node.status().snapshot.is_some()
        })
        .await
    }
}

/// Checks again until `done` is true.
async fn until(what: &str, done: impl AsyncFn() -> bool) -> Result<()> {
    let waiting = async {
        while !done().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(WITHIN, waiting)
        .await
        .map_err(|_| format!("after {WITHIN:?}, still waiting until {what}").into())
}
