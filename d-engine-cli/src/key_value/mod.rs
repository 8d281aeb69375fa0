//! The key-value commands, which run against a live cluster.

mod cas;
mod delete;
mod get;
pub(crate) mod history;
pub(crate) mod lease;
mod put;
mod range;
mod records;
mod transfer;
mod txn;
mod watch;

use std::ffi::OsString;

use bytes::Bytes;
use clap::{Args, Subcommand};
use d_engine::command::KvCommand;
use d_engine_net::{ClientError, ReadMode};

use crate::common::failure::{Failure, OrFail as _};
use crate::common::input::{Spelling, spelled};
use crate::common::text::shown;
pub(crate) use transfer::format::line as export_line;

/// Commands about keys. Each is one of the binary's own, and stands below `kv` too, where users of consul look for it.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyValue {
    /// Sets a key
    Put(put::Put),
    /// Reads a key, or all keys with a prefix
    Get(get::Get),
    /// Deletes a key or a range of keys
    #[command(visible_alias = "del")]
    Delete(delete::Delete),
    /// Changes a key only if it has the expected value (compare-and-swap)
    Cas(cas::Cas),
    /// Lists keys in order
    Range(range::RangeArguments),
    /// Runs a transaction, which executes one of two lists of operations depending on a set of comparisons
    Txn(txn::TxnArguments),
    /// Prints changes as they happen, or runs a command for each change
    Watch(watch::WatchArguments),
    /// Exports keys and values as JSON lines or in Consul's format
    Export(transfer::export::Export),
    /// Imports keys from etcd, or from a file written by `export` or by Consul
    Import(transfer::import::Import),
}

pub(crate) async fn key_value(command: KeyValue) -> Result<(), Failure> {
    match command {
        KeyValue::Put(arguments) => put::put(arguments).await,
        KeyValue::Get(arguments) => get::get(arguments).await,
        KeyValue::Delete(arguments) => delete::delete(arguments).await,
        KeyValue::Cas(arguments) => cas::cas(arguments).await,
        KeyValue::Range(arguments) => range::range(arguments).await,
        KeyValue::Txn(arguments) => txn::txn(arguments).await,
        KeyValue::Watch(arguments) => watch::watch(arguments).await,
        KeyValue::Export(arguments) => transfer::export::export(arguments).await,
        KeyValue::Import(arguments) => transfer::import::import(arguments).await,
    }
}

/// How fresh an answer must be; by default it is linearizable.
#[derive(Debug, Args)]
pub(crate) struct Freshness {
    /// Performs a local read on one node instead of a linearizable read; the result may be stale
    #[arg(long)]
    local: bool,
    /// Performs a lease read, which skips the quorum round trip but assumes bounded clock drift. Falls back to a linearizable read
    /// unless raft.lease_reads is set on the nodes
    #[arg(long, conflicts_with = "local")]
    lease: bool,
}

impl Freshness {
    fn mode(&self) -> ReadMode {
        match self {
            Self { local: true, .. } => ReadMode::Local,
            Self { lease: true, .. } => ReadMode::Lease,
            _ => ReadMode::Linearizable,
        }
    }

    /// The flag, as it stands at the end of a suggested command.
    fn flag(&self) -> &'static str {
        match self.mode() {
            ReadMode::Local => " --local",
            ReadMode::Lease => " --lease",
            ReadMode::Linearizable => "",
        }
    }
}

/// The key of an argument; one that cannot exist is refused before a node is asked.
fn read_key(spelling: Spelling, argument: OsString) -> Result<Bytes, Failure> {
    let key = spelling.bytes(argument)?;
    let command = KvCommand::Delete { key: key.clone() };
    command.check_with(usize::MAX, usize::MAX).map_err(ClientError::from).or_check("")?;
    Ok(key)
}

/// The command that shows what became of a key.
fn command_to_read(key: &[u8]) -> String {
    format!("d-engine get {}", spelled(&[("", key)], false))
}

/// `before` says what follows from it.
fn missing_key(key: &[u8], before: &str) -> Failure {
    let next = format!("d-engine range --keys-only {}", spelled(&[("--from", key)], false));
    Failure::no_match(format!("{before}the key {} does not exist", shown(key))).next(next)
}
