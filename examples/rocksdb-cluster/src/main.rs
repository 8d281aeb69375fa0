//! Three nodes over gRPC on RocksDB: first with the document store, and then with the built-in key-value store. With arguments, this
//! is the `d-engine` command line for the document store.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "an example says what it does")]

mod access;
mod demo;

use std::process::ExitCode;

use d_engine_cli::Cli;
use d_engine_rocksdb::RocksDb;

fn main() -> ExitCode {
    if std::env::args_os().len() > 1 {
        return command_line().inspect_err(|why| eprintln!("error: {why}")).unwrap_or(ExitCode::from(2));
    }
    demos().inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn command_line() -> Result<ExitCode, String> {
    let cli = match std::env::var_os("DOCUMENTS_VERSION").unwrap_or_else(|| "2".into()).to_str() {
        Some("1") => Cli::new().node(|node| node.open_state_machine(documents::open::<1>)),
        Some("2") => Cli::new().node(|node| node.open_state_machine(documents::open::<2>)),
        _ => return Err("DOCUMENTS_VERSION must be 1 or 2".into()),
    };
    Ok(match access::Tokens::load(|name| std::env::var_os(name))? {
        Some(tokens) => cli.node(move |node| tokens.guard(node)).run(),
        None => cli.run(),
    })
}

#[tokio::main]
async fn demos() -> three_nodes::Result<()> {
    demo::run().await?;
    three_nodes::one_stops_and_catches_up::<RocksDb>().await
}
