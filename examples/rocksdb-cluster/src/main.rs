//! Three nodes over gRPC on RocksDB: with the document store, with the counters of `sled-cluster`, and with the built-in key-value
//! store. With arguments, this is the `d-engine` command line for the document store.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "an example says what it does")]

mod demo;

use std::process::ExitCode;

use counters::Counters;
use d_engine_rocksdb::{RocksDb, RocksKvStore};
use documents::Documents;

fn main() -> ExitCode {
    if std::env::args_os().len() > 1 {
        return d_engine_cli::Cli::new().node(|node| node.open_state_machine(Documents::open)).run();
    }
    demos().inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

#[tokio::main]
async fn demos() -> three_nodes::Result<()> {
    demo::run().await?;
    // RocksDB recovers a prefix of its writes after a crash, so the state machine resumes where it was.
    counters::cluster::run(|dir| Counters::new(RocksKvStore::open(dir)?)).await?;
    three_nodes::one_stops_and_catches_up::<RocksDb>().await
}
