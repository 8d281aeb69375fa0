//! Three nodes over gRPC on RocksDB: first with the custom state machine of `sled-cluster`, and then with the built-in one.

use counters::Counters;
use d_engine_rocksdb::{RocksDb, RocksKvStore};

#[tokio::main]
async fn main() -> three_nodes::Result<()> {
    // RocksDB recovers a prefix of its writes after a crash, so the state machine resumes where it was.
    counters::cluster::run(|dir| Counters::new(RocksKvStore::open(dir)?)).await?;
    three_nodes::one_stops_and_catches_up::<RocksDb>().await
}
