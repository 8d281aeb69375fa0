//! Three nodes over gRPC on RocksDB: first with the document store, and then with the built-in key-value store. With arguments, this
//! is the `d-engine` command line for the document store.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "an example says what it does")]

mod access;
mod demo;

use std::path::Path;
use std::process::ExitCode;

use d_engine::state_machine::Error;
use d_engine_rocksdb::RocksDb;
use documents::Documents;

fn main() -> ExitCode {
    if std::env::args_os().len() > 1 {
        let cli = d_engine_cli::Cli::new().node(|node| node.open_state_machine(open));
        return match access::Tokens::load(|name| std::env::var_os(name)) {
            Ok(Some(tokens)) => cli.node(move |node| tokens.guard(node)).run(),
            Ok(None) => cli.run(),
            Err(why) => {
                eprintln!("error: {why}");
                ExitCode::from(2)
            }
        };
    }
    demos().inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// `DOCUMENTS_VERSION` selects an earlier version of the store.
fn open(dir: &Path) -> Result<Documents, Error> {
    let Some(version) = std::env::var_os("DOCUMENTS_VERSION") else { return Documents::open(dir) };
    let number = version.to_str().and_then(|version| version.parse().ok());
    Documents::open_version(dir, number.ok_or_else(|| Error::invalid("DOCUMENTS_VERSION must be a number"))?)
}

#[tokio::main]
async fn demos() -> three_nodes::Result<()> {
    demo::run().await?;
    three_nodes::one_stops_and_catches_up::<RocksDb>().await
}
