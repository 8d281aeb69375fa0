//! Three nodes over gRPC on RocksDB: first with the document store, and then with the built-in key-value store. With arguments, this
//! is the `d-engine` command line for the document store.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "an example says what it does")]

mod demo;

use std::process::ExitCode;

use d_engine_rocksdb::RocksDb;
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
    three_nodes::one_stops_and_catches_up::<RocksDb>().await
}
