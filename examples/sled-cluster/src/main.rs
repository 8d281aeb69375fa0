//! Three nodes over gRPC on sled: first with the custom state machine in `lib.rs`, and then with the built-in one.

use std::path::Path;

use counters::Counters;
use d_engine::sled::{Sled, SledKvStore};
use d_engine::state_machine::Result;

#[tokio::main]
async fn main() -> three_nodes::Result<()> {
    counters::cluster::run(open).await?;
    three_nodes::one_stops_and_catches_up::<Sled>().await
}

/// A power failure can make sled lose old keys but keep the applied index. The state machine therefore starts empty, and the node
/// rebuilds it from its snapshot and log.
fn open(dir: &Path) -> Result<Counters<SledKvStore>> {
    if dir.try_exists()? {
        std::fs::remove_dir_all(dir)?;
    }
    Counters::new(SledKvStore::open(dir)?)
}
