//! Three nodes over gRPC on RocksDB: one is stopped, the other two continue, and it catches up after a restart.

use d_engine_rocksdb::RocksDb;

#[tokio::main]
async fn main() -> three_nodes::Result<()> {
    three_nodes::one_stops_and_catches_up::<RocksDb>().await
}
