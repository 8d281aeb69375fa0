//! Three nodes over gRPC on sled: one is stopped, the other two continue, and it catches up after a restart.

use d_engine::sled::Sled;

#[tokio::main]
async fn main() -> three_nodes::Result<()> {
    three_nodes::one_stops_and_catches_up::<Sled>().await
}
