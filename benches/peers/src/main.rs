//! Compares d-engine with other systems in one run, because figures of different runs or machines cannot be compared.
//!
//! `d-engine-peers cluster` compares three nodes under load (`cluster.rs`, or `sqlite.rs` with `--sqlite`), and `consensus` compares
//! consensus without disk and network (`consensus.rs`). Each prints a table.
//!
//! Each system is a process of this program (`system NAME`, `serve.rs`) with its own callers and nodes, controlled by the first
//! process (`system.rs`), which stops all systems but the one that is measured. To add a system, implement `Subject` and add its
//! name in `cluster.rs` or `consensus.rs`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

mod alternate;
mod cluster;
mod consensus;
mod peers;
mod serve;
mod sqlite;
mod subject;
mod system;
mod unary;

use alternate::Rounds;
use cluster::Data;
use sqlite::ours::Ids;
use sqlite::with_crate::{self, Mode};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Compares d-engine with other systems
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    comparison: Comparison,
}

#[derive(Subcommand)]
enum Comparison {
    /// Three nodes under load
    Cluster {
        /// Keeps the data of all systems below this directory, whose disk is measured
        #[arg(long)]
        dir: PathBuf,
        /// Compares SQLite on d-engine with hiqlite instead, with the callers in this member
        #[arg(long, value_name = "MEMBER", conflicts_with = "value_bytes")]
        sqlite: Option<sqlite::Place>,
        #[command(flatten)]
        calls: sqlite::Selection,
        /// With `--sqlite`, compares `call` and callers' keys with writes that have no ID, instead of hiqlite
        #[arg(long, requires = "sqlite")]
        ids: bool,
        /// With `--sqlite`, compares the statements and typed commands of d-engine-sqlite with a state machine by hand, without IDs
        #[arg(long = "crate", requires = "sqlite", conflicts_with = "ids")]
        of_crate: bool,
        #[command(flatten)]
        data: Data,
        #[command(flatten)]
        rounds: Rounds,
    },
    /// Consensus without disk and network
    Consensus {
        /// For the logs of the systems
        #[arg(long)]
        dir: PathBuf,
        #[command(flatten)]
        rounds: Rounds,
    },
    /// Runs one system for the process that measures
    #[command(hide = true)]
    System {
        name: String,
        dir: PathBuf,
        #[command(flatten)]
        data: Data,
    },
    /// Runs one member of the system on SQLite
    #[command(hide = true)]
    SqliteMember { arguments: Vec<String> },
    #[command(hide = true)]
    SqliteMemberWithKeys { arguments: Vec<String> },
    #[command(hide = true)]
    SqliteMemberWithRandomKeys { arguments: Vec<String> },
    #[command(hide = true)]
    SqliteMemberWithoutIds { arguments: Vec<String> },
    #[command(hide = true)]
    SqliteMemberWithDefaults { arguments: Vec<String> },
    #[command(hide = true)]
    SqliteMemberWithStatements { arguments: Vec<String> },
    #[command(hide = true)]
    SqliteMemberWithCommands { arguments: Vec<String> },
}

fn main() -> ExitCode {
    let result = match Arguments::parse().comparison {
        Comparison::Cluster { dir, sqlite: Some(place), calls, ids, of_crate, data, rounds } => {
            let systems = match (ids, of_crate) {
                (true, _) => sqlite::WITH_AND_WITHOUT_IDS,
                (_, true) => sqlite::WITH_AND_WITHOUT_CRATE,
                _ => sqlite::WITH_HIQLITE,
            };
            sqlite::measure(&dir, data, place, systems, &calls, &rounds)
        }
        Comparison::SqliteMember { arguments } => sqlite::ours::serve(Ids::Library, &arguments),
        Comparison::SqliteMemberWithKeys { arguments } => sqlite::ours::serve(Ids::Keys, &arguments),
        Comparison::SqliteMemberWithRandomKeys { arguments } => sqlite::ours::serve(Ids::RandomKeys, &arguments),
        Comparison::SqliteMemberWithoutIds { arguments } => sqlite::ours::serve(Ids::None, &arguments),
        Comparison::SqliteMemberWithDefaults { arguments } => with_crate::serve(Mode::Defaults, &arguments),
        Comparison::SqliteMemberWithStatements { arguments } => with_crate::serve(Mode::Statements, &arguments),
        Comparison::SqliteMemberWithCommands { arguments } => with_crate::serve(Mode::Typed, &arguments),
        Comparison::Cluster { dir, data, rounds, .. } => cluster::measure(&dir, data, &rounds),
        Comparison::Consensus { dir, rounds } => consensus::measure(&dir, &rounds),
        Comparison::System { name, dir, data } => serve::serve(&name, &dir, data),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
