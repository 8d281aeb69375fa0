//! A small cluster with short timeouts and known contents, of which several can run at once.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_net::{Client, Range, Txn};
use fastrand::Rng;

use crate::faults::{Cluster, RECOVERY_TIMEOUT};
use crate::network::{Id, Network};
use crate::nodes::Nodes;

/// A rejoin takes ten election timeouts. The segments are so small that a log has several.
const SETTINGS: &[&str] = &[
    "raft.heartbeat_interval_ms=60",
    "raft.election_timeout_min_ms=250",
    "raft.election_timeout_max_ms=500",
    "storage.segment_bytes_max=65536",
    "storage.tail_bytes=16384",
    "repair.scrub_interval_ms=500",
];
const PUTS_PER_TXN: usize = 5;
/// How long a client waits for a node that may be unable to answer.
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);

pub(super) struct Small {
    pub(super) cluster: Cluster,
    /// The acknowledged writes. No key is written twice.
    written: BTreeMap<Bytes, Bytes>,
}

impl Small {
    pub(super) async fn start(program: &Path, engine: Option<&String>, directory: &Path) -> Result<Self, String> {
        let mut nodes = Nodes::new(3, program, directory, None).await?;
        nodes.processes.use_seeds(true);
        nodes.engine = engine.cloned();
        nodes.upkeep.extend(SETTINGS.iter().map(|setting| (*setting).to_owned()));
        let mut cluster = Cluster::new(nodes, Network::new())?;
        cluster.until_served().await?;
        Ok(Self { cluster, written: BTreeMap::new() })
    }

    /// Writes this many transactions of new keys.
    pub(super) async fn write(&mut self, transactions: usize, rng: &mut Rng) -> Result<(), String> {
        for _ in 0..transactions {
            let mut txn = Txn::new();
            for _ in 0..PUTS_PER_TXN {
                let mut value = vec![0; rng.usize(1..1000)];
                rng.fill(&mut value);
                let (key, value) = (Self::key(self.written.len()), Bytes::from(value));
                self.written.insert(key.clone(), value.clone());
                txn = txn.then_put(key, value);
            }
            let started = Instant::now();
            while self.cluster.client.txn(txn.clone()).await.is_err() {
                self.cluster.keep_waiting(started, RECOVERY_TIMEOUT, "a write").await?;
            }
        }
        Ok(())
    }

    pub(super) fn key(number: usize) -> Bytes {
        format!("{number:06}").into()
    }

    /// A client of this node alone, which gives up soon.
    pub(super) fn client_of(&self, node: Id) -> Result<Client, String> {
        let nodes = &self.cluster.nodes;
        nodes.caller().client_without_session(&[nodes.address(node).to_owned()], SHORT_TIMEOUT)
    }

    /// Reads a node's own copy, and fails if it has a record that nobody wrote. Returns whether the node served all records.
    pub(super) async fn has_everything(&self, node: Id) -> Result<bool, String> {
        let Ok(found) = self.client_of(node)?.range(Range::all().local()).await else { return Ok(false) };
        match found.records.iter().find(|record| self.written.get(&record.key) != Some(&record.value)) {
            Some(record) => Err(format!("node {node} served a value that nobody wrote, for the key {:?}", record.key)),
            None => Ok(found.records.len() == self.written.len()),
        }
    }
}
