//! Commands that save a cluster's state as an archive, and create a new cluster from an archive, a surviving directory or a database.

pub(crate) mod adopt;
mod diff;
pub(crate) mod inspect;
pub(crate) mod recover;
mod restore;
mod revisions;
mod save;
mod source;
mod stopped;

use std::path::{Path, PathBuf};

use clap::Subcommand;
use d_engine::Error;
use d_engine::archive::Archive;

use crate::cluster::print_done;
use crate::common::client::ClientArguments;
use crate::common::failure::{Failure, OrFail as _};
use crate::common::input::input_as_file;
use crate::common::output::Format;

#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// Saves the state of a running cluster to an archive file, and verifies the file
    Save(save::Save),
    /// Verifies an archive and shows a summary of its contents
    Inspect {
        /// Archive file, or - for standard input
        file: PathBuf,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    Diff(diff::Diff),
    Restore(restore::Restore),
    /// Takes a snapshot on the node at the first endpoint, which allows that node to purge its log
    Make(ClientArguments),
}

pub(crate) async fn snapshot(command: Snapshot) -> Result<(), Failure> {
    match command {
        Snapshot::Save(arguments) => save::save(arguments).await,
        Snapshot::Inspect { file, output } => inspect::inspect(&file, output).await,
        Snapshot::Diff(arguments) => diff::diff(arguments),
        Snapshot::Restore(arguments) => restore::restore(arguments).await,
        Snapshot::Make(client) => {
            let endpoint = client.endpoints.first().cloned().unwrap_or_default();
            let made = client.connect()?.make_snapshot_of(&endpoint).await.or_check("d-engine member list")?;
            let done = format!("the node at {endpoint} now has a snapshot up to entry {}", made.index);
            print_done(client.output, &done, made.index);
            Ok(())
        }
    }
}

/// Opens and verifies an archive.
fn open(file: &Path) -> Result<Archive, Failure> {
    let opened = if file == Path::new("-") {
        Archive::of_file("standard input", input_as_file("the archive")?)
    } else {
        Archive::open(file)
    };
    opened.map_err(|error| unusable(&error))
}

/// What is wrong with an archive, and what to do.
fn unusable(error: &Error) -> Failure {
    match error {
        Error::Corrupt { .. } => {
            Failure::new(format!("{error}. This archive cannot be restored; use another copy or a different archive"))
                .next("d-engine snapshot inspect ANOTHER_FILE")
        }
        Error::Unsupported { .. } => Failure::new(error).next("d-engine --version"),
        _ => Failure::new(error).next("d-engine snapshot --help"),
    }
}
