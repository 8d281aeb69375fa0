//! A store for the built-in state machine that implements what the trait requires, and says that it is volatile.
//!
//! The log and the hard state are implemented from outside in `published_guides.rs`.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use d_engine::mem::{MemKvStore, MemStorageEngine};
use d_engine::storage::{Direction, KeyRange, KvStore, WriteBatch};
use d_engine::{Error, KvStateMachine, NodeBuilder, NodeConfig, Range};
use d_engine_test_suite::kv_store_test::KvStoreBuilder;
use tokio::sync::watch;

#[derive(Debug, Default)]
struct Minimal(MemKvStore);

impl KvStore for Minimal {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.0.get(key)
    }
    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.0.scan(range, limit, direction)
    }
    fn write(&self, batch: WriteBatch) -> Result<(), Error> {
        self.0.write(batch)
    }
    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes), Error>>) -> Result<(), Error> {
        self.0.replace_all(sorted)
    }
    fn flush(&self) -> Result<(), Error> {
        Ok(())
    }
    fn is_volatile(&self) -> bool {
        true
    }
}

struct Builder;

#[async_trait]
impl KvStoreBuilder for Builder {
    type Store = Minimal;

    async fn build(&self) -> Result<Arc<Minimal>, Error> {
        Ok(Arc::default())
    }

    async fn cleanup(&self) -> Result<(), Error> {
        Ok(())
    }
}

d_engine_test_suite::kv_store_tests!(minimal_store, Builder);

#[tokio::test(flavor = "multi_thread")]
async fn a_node_keeps_its_data_in_it() {
    let (_, shutdown) = watch::channel(());
    let node = NodeBuilder::new(NodeConfig::for_dir("unused"), shutdown)
        .storage_engine(Arc::new(MemStorageEngine::new()))
        .state_machine(Arc::new(KvStateMachine::new(Minimal::default()).unwrap()))
        .start()
        .await
        .unwrap();
    node.wait_ready(Duration::from_secs(30)).await.unwrap();
    node.put("k", "v").await.unwrap();
    assert_eq!(node.range(Range::all()).await.unwrap().records[0].value, "v");
    node.shutdown().await.unwrap();
}
