//! Three nodes in this process, and calls on them.

pub mod servers;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use d_engine::file::{FileKvStore, FileStorageEngine};
use d_engine::mem::{MemKvStore, MemStorageEngine};
use d_engine::{Client, ClientError, ClientOptions, KeyValue, Node, ReadMode};
use d_engine_harness::load::{Figures, Load};
use three_nodes::{Result, free_peers, member, start};

/// How a caller reaches the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Api {
    /// In process
    Embedded,
    /// Through a client
    Grpc,
}

/// Where log and data are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Engine {
    /// In files; an acknowledged write is synced on a majority
    File,
    /// In memory: the cost of consensus alone
    Mem,
}

/// One kind of call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Work {
    /// Writes a key that exists
    Put,
    /// The same without a session, which only a client has
    PutBare,
    /// Reads a key, linearizable
    Get,
    /// Reads the leader's own copy
    GetLocal,
    /// Reads a key by the lease of the leader
    GetLease,
}

/// Three nodes in this process, which talk over TCP on loopback.
pub struct Cluster {
    nodes: Vec<Node>,
    endpoints: Vec<String>,
}

impl Cluster {
    /// Starts three nodes with their data below `dir`, and waits until they are ready.
    ///
    /// # Errors
    /// A node does not start, or is not ready within a minute.
    pub async fn start(dir: &Path, engine: Engine) -> Result<Self> {
        let peers = free_peers()?;
        let mut nodes = Vec::new();
        for (id, _) in &peers {
            let mut config = member(*id, &peers, dir)?.lease_reads(true);
            let data = dir.join(format!("n{id}"));
            nodes.push(match engine {
                Engine::File => {
                    start(config, FileStorageEngine::open(&data)?, FileKvStore::open(data.join("data"))?).await?
                }
                Engine::Mem => {
                    config.cluster.allow_unsafe_voters = true;
                    start(config, MemStorageEngine::new(), MemKvStore::new()).await?
                }
            });
        }
        for node in &nodes {
            node.wait_ready(Duration::from_secs(60)).await?;
        }
        Ok(Self { nodes, endpoints: peers.into_iter().map(|(_, address)| address).collect() })
    }

    /// The leader and its address.
    ///
    /// # Errors
    /// There is no leader.
    pub fn leader(&self) -> Result<(&Node, &str)> {
        let leading = self.nodes.iter().zip(&self.endpoints).find(|(node, _)| node.is_leader());
        let (node, address) = leading.ok_or("none of the nodes leads")?;
        Ok((node, address))
    }

    /// Calls on the leader, through `api`, of `keys` keys with values of `value_bytes`.
    ///
    /// # Errors
    /// There is no leader.
    pub fn target(&self, api: Api, keys: u64, value_bytes: usize) -> Result<Target> {
        let (node, address) = self.leader()?;
        let (key_value, bare) = match api {
            Api::Embedded => (KeyValue::clone(node), KeyValue::clone(node)),
            Api::Grpc => {
                let client = Client::new([address.to_owned()])?;
                let bare = Client::with_options([address.to_owned()], ClientOptions::default().without_session())?;
                (KeyValue::clone(&client), KeyValue::clone(&bare))
            }
        };
        Ok(Target { key_value, bare, keys, value: vec![b'v'; value_bytes].into() })
    }

    /// Shuts all nodes down.
    ///
    /// # Errors
    /// A node failed to shut down.
    pub async fn stop(self) -> Result<()> {
        for node in &self.nodes {
            node.shutdown().await?;
        }
        Ok(())
    }
}

/// Where calls go, and their keys and values.
pub struct Target {
    key_value: KeyValue,
    /// Without a session.
    bare: KeyValue,
    keys: u64,
    value: Bytes,
}

impl Target {
    /// Writes every key once.
    ///
    /// # Errors
    /// A write failed.
    pub async fn fill(&self) -> Result<()> {
        const IN_FLIGHT: u64 = 500;
        for first in (0..self.keys).step_by(IN_FLIGHT as usize) {
            let puts: Vec<_> = (first..self.keys.min(first + IN_FLIGHT))
                .map(|key| {
                    let (key_value, value) = (self.key_value.clone(), self.value.clone());
                    tokio::spawn(async move { key_value.put(key_of(key), value).await })
                })
                .collect();
            for put in puts {
                put.await??;
            }
        }
        Ok(())
    }

    /// Makes one call; the random number selects the key. Returns the index of the write, or of the last entry that the read
    /// includes.
    ///
    /// # Errors
    /// The call failed.
    pub async fn call(&self, work: Work, random: u64) -> std::result::Result<u64, ClientError> {
        let key = key_of(random % self.keys);
        Ok(match work {
            Work::Put => self.key_value.put(key, self.value.clone()).await?.index,
            Work::PutBare => self.bare.put(key, self.value.clone()).await?.index,
            Work::Get => self.key_value.get(key).await?.index,
            Work::GetLocal => self.key_value.get_in_mode(key, ReadMode::Local).await?.index,
            Work::GetLease => self.key_value.get_in_mode(key, ReadMode::Lease).await?.index,
        })
    }

    /// Measures calls of one kind under this load.
    ///
    /// # Errors
    /// A caller panicked.
    pub async fn run(self: &Arc<Self>, work: Work, load: &Load) -> Result<Figures> {
        let target = Arc::clone(self);
        let call = move |random| {
            let target = Arc::clone(&target);
            async move { target.call(work, random).await.map(drop) }
        };
        load.run(call).await
    }
}

/// The name of a value in flags and in figures.
pub fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// A key of eight bytes.
#[must_use]
pub fn key_of(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}
