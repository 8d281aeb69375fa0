//! A node whose last batch is damaged helps no other node to erase an acknowledged write.

use std::path::Path;
use std::sync::Arc;

use d_engine::file::FileStorageEngine;
use d_engine::mem::MemKvStore;
use d_engine::{KvStateMachine, LocalRouter, Node};
use d_engine_core::{LogStore, StorageEngine};
use d_engine_file::FileStorageOptions;
use d_engine_file::vfs::sim::SimDisk;

use crate::support::{builder, eventually, founder_in_process, shut_down, until};

const VALUE: &str = "an acknowledged value";

/// Three nodes with their logs on simulated disks, and their state in memory.
struct Three {
    root: tempfile::TempDir,
    router: LocalRouter,
    disks: [SimDisk; 3],
}

impl Three {
    /// Nodes 1 and 2 hold the write, in the last batch of node 2, which is damaged. Node 3 does not. All are stopped.
    async fn damaged() -> Self {
        let three = Self { root: tempfile::tempdir().unwrap(), router: LocalRouter::new(), disks: Default::default() };
        let nodes = [three.start(1).await, three.start(2).await, three.start(3).await];
        eventually(|| nodes[2].put("key", "old")).await;
        nodes[2].shutdown().await.unwrap();
        let mut stale = Vec::new();
        three.disks[1].damage(Path::new("log/log_state"), |bytes| stale.clone_from(bytes)).unwrap();
        eventually(|| nodes[0].put("key", VALUE)).await;
        shut_down(nodes).await;

        // A crash would have come before the state file recorded the batch as synced.
        let disk = &three.disks[1];
        disk.damage(Path::new("log/log_state"), |bytes| *bytes = stale).unwrap();
        let flip = |bytes: &mut Vec<u8>| {
            let at = bytes.windows(VALUE.len()).position(|found| found == VALUE.as_bytes()).unwrap();
            bytes[at] ^= 1;
            bytes[at.next_multiple_of(4096)..].fill(0);
        };
        disk.damage(Path::new("log/wal/0000000000000001.wal"), flip).unwrap();
        three
    }

    fn open(&self, id: u64) -> FileStorageEngine {
        let disk = Arc::new(self.disks[id as usize - 1].clone());
        FileStorageEngine::open_on(disk, "log", &FileStorageOptions::default()).unwrap()
    }

    async fn start(&self, id: u64) -> Node {
        let config = founder_in_process(id, self.root.path().join(id.to_string()));
        let node = builder(config.heartbeat_interval_ms(20).election_timeout_ms(100, 200)).in_process(&self.router);
        let machine = KvStateMachine::new(MemKvStore::new()).unwrap();
        node.storage_engine(Arc::new(self.open(id))).state_machine(Arc::new(machine)).start().await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_damaged_last_batch_waits_for_the_other_copy_and_says_so() {
    let three = Three::damaged().await;
    let (second, third) = (three.start(2).await, three.start(3).await);
    assert!(
        third.wait_ready(std::time::Duration::from_secs(1)).await.is_err(),
        "a leader was elected without the write"
    );
    let why = second.status().failure.unwrap();
    assert!(why.contains("d-engine log accept-loss"), "{why}");

    let first = three.start(1).await;
    assert_eq!(eventually(|| second.get("key")).await.value.as_deref(), Some(VALUE.as_bytes()));
    until("the end of the doubt", || second.status().failure.is_none()).await;
    shut_down([first, second, third]).await;
    assert!(!three.open(2).log_store().is_in_doubt());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_doubt_is_cleared_votes_without_the_other_copy() {
    let three = Three::damaged().await;
    let log = three.open(2).log_store();
    assert!(log.is_in_doubt());
    log.clear_doubt().await.unwrap();
    drop(log);
    let (second, third) = (three.start(2).await, three.start(3).await);
    assert_eq!(eventually(|| third.get("key")).await.value.as_deref(), Some(&b"old"[..]));
    shut_down([second, third]).await;
}
