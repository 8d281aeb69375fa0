//! `log inspect`, `log check` and `log accept-loss`, which work on a stopped node's log directory.

mod accept_loss;
mod copy;
mod print;
mod state;
mod view;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use d_engine::Error;
use d_engine::config::Engine;
use d_engine::storage::{BackendOptions, StoreLocation};

use crate::common::engine::{available, engine, store_location, warn_of_takeover};
use crate::common::failure::{Failure, OrFail as _};
use crate::common::output::{Format, print_error};
use crate::common::settings::OptionArguments;
use crate::common::text::thousands;
use view::View;

#[derive(Debug, Subcommand)]
pub(crate) enum Log {
    /// Shows segments, index ranges, terms, the purge boundary, the hard state and any corruption
    Inspect(Target),
    /// Verifies every log entry, the snapshots and the stored state; exits with code 1 if corruption is found
    Check(Target),
    /// Lets a node with a damaged log tail or a copied directory vote without catching up; acknowledged writes may be lost
    AcceptLoss {
        /// Data directory of a stopped node, or its log directory
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
}

/// What to read, and how to print.
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Data directory of a node, or its log directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Storage engine of the log, which may differ from that of the state machine; detected automatically by default
    #[arg(long, value_parser = engine())]
    engine: Option<Engine>,
    #[command(flatten)]
    options: OptionArguments,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

pub(crate) async fn log(command: Log) -> Result<(), Failure> {
    match command {
        Log::Inspect(target) => {
            let (view, _) = read(&target, false).await?;
            print::view(&view, target.output);
            damage(&view, &view.dir).iter().for_each(print_error);
            Ok(())
        }
        Log::Check(target) => {
            let (mut view, options) = read(&target, true).await?;
            if view.dir != target.dir {
                view.damage.extend(
                    state::damage(&target.dir, &std::env::temp_dir(), &options).or_try("d-engine log check --help")?,
                );
                if let Ok(Some(backend)) = d_engine::storage::engine_of(&target.dir) {
                    check_access(backend, &view.damage, &target.dir)?;
                }
            }
            print::check(&view, target.output);
            let next = format!("d-engine log inspect {}", target.dir.display());
            damage(&view, &target.dir).map_or(Ok(()), |damage| Err(Failure::new(damage).next(next)))
        }
        Log::AcceptLoss { dir } => accept_loss::accept_loss(&log_dir(&dir)).await,
    }
}

/// Returns the damage in the data directory of a stopped node, as far as it can be checked. Opening the directory reports the rest.
pub(crate) async fn damage_in(dir: &Path, options: &BackendOptions) -> Vec<Error> {
    let log = dir.join("log");
    let mut damage = match engine_of(&log) {
        Ok(engine) => match View::read(engine, &log, options).await {
            Err(Error::Locked { .. }) => return Vec::new(),
            view => view.map(|view| view.damage).unwrap_or_default(),
        },
        Err(_) => Vec::new(),
    };
    damage.extend(
        state::damage(dir, dir, options)
            .or_else(|_| state::damage(dir, &std::env::temp_dir(), options))
            .unwrap_or_default(),
    );
    damage.retain(|error| matches!(error, Error::Corrupt { .. } | Error::Io { .. }));
    damage
}

/// Fails if a server is unreachable or has rejected a request, which says nothing about the data. Any real damage is printed first.
fn check_access(engine: Engine, errors: &[Error], dir: &Path) -> Result<(), Failure> {
    let is_remote = matches!(store_location(engine), StoreLocation::Remote(_));
    let is_refusal =
        |error: &Error| error.is_unavailable() || matches!(error, Error::Backend(_) | Error::Invalid { .. });
    let Some(refusal) = errors.iter().find(|error| is_remote && is_refusal(error)) else { return Ok(()) };
    errors.iter().filter(|error| !is_refusal(error)).for_each(print_error);
    let why = format!("cannot read a store of {}: {refusal}", dir.display());
    Err(Failure::new(why).next("d-engine config explain storage.options"))
}

/// How many places are damaged, and the first of them.
fn damage(view: &View, dir: &Path) -> Option<String> {
    let first = view.damage.first()?;
    let places = match view.damage.len() {
        1 => "in 1 location".to_owned(),
        places => format!("in {} locations, starting with", thousands(places as u64)),
    };
    Some(format!("{} is corrupt {places}: {first}", dir.display()))
}

async fn read(target: &Target, checks_state: bool) -> Result<(View, BackendOptions), Failure> {
    let dir = log_dir(&target.dir);
    let engine = match target.engine {
        // A node with its data on RocksDB keeps its log in files.
        None | Some(Engine::Rocksdb) => engine_of(&dir).or_try("d-engine log inspect --help")?,
        Some(named) => named,
    };
    available(engine)?;
    // The options belong to the directory's backend, even if that keeps its log in files.
    let backend = d_engine::storage::engine_of(&dir.join("..")).ok().flatten().unwrap_or(engine);
    let options = target.options.load(backend)?.to_backend_options();
    warn_of_takeover(if checks_state && dir != target.dir { backend } else { engine }, &target.dir)?;
    let view = View::read(engine, &dir, &options).await;
    if let Ok(view) = &view {
        check_access(engine, &view.damage, &target.dir)?;
    }
    // If the store is on a server, a copy names the same store.
    let or_copy = if matches!(store_location(backend), StoreLocation::Directory) { ", or inspect a copy" } else { "" };
    view.map(|view| (view.with_damaged_tail(), options)).map_err(|error| match error {
        Error::Locked { .. } => Failure::new(format!(
            "{} is in use by a running node, so writes in progress could be reported as corruption; stop the node{or_copy}",
            dir.display()
        ))
        .next("d-engine status"),
        error => Failure::new(error).next("d-engine log inspect --help"),
    })
}

/// Detects the engine of a log from its layout, or else from the label of the data directory around it. Anything else counts as a file
/// log, whose reader reports what is missing.
fn engine_of(dir: &Path) -> Result<Engine, Error> {
    if dir.join("wal").is_dir() && dir.join("log_state").exists() {
        return Ok(Engine::File);
    }
    let is_inside = dir.canonicalize().is_ok_and(|dir| dir.ends_with("log"));
    if is_inside && let Some(other @ Engine::Other(_)) = d_engine::storage::engine_of(&dir.join(".."))? {
        return Ok(other);
    }
    let is_made_with = |engine: &Engine| dir.join(engine.name()).is_dir();
    Ok([Engine::Rocksdb, Engine::Sled].into_iter().find(is_made_with).unwrap_or(Engine::File))
}

/// A node keeps its log in `log` of its data directory.
fn log_dir(dir: &Path) -> PathBuf {
    let inside = dir.join("log");
    if inside.is_dir() && !dir.join("wal").exists() { inside } else { dir.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_directory_means_the_log_in_it() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(log_dir(dir.path()), dir.path());
        std::fs::create_dir(dir.path().join("log")).expect("a directory");
        assert_eq!(log_dir(dir.path()), dir.path().join("log"));
        assert_eq!(engine_of(&dir.path().join("log")).expect("an engine"), Engine::File);
        std::fs::create_dir(dir.path().join("log/sled")).expect("a directory");
        assert_eq!(engine_of(&dir.path().join("log")).expect("an engine"), Engine::Sled);
        std::fs::create_dir(dir.path().join("wal")).expect("a directory");
        assert_eq!(log_dir(dir.path()), dir.path());
    }
}
