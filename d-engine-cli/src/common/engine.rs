//! Looks up storage engines by name, and explains how to get one that this build lacks.

use std::io::IsTerminal as _;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use d_engine::config::Engine;
use d_engine::storage::StoreLocation;

use super::failure::Failure;
use super::output::print_error;
use crate::program::default_engine;

/// Parses the name of an engine.
pub(crate) fn engine() -> impl TypedValueParser<Value = Engine> {
    let value = |engine: Engine| PossibleValue::new(engine.name()).help(about(engine));
    let names = PossibleValuesParser::new(Engine::known().into_iter().map(value));
    names.try_map(|name| name.parse::<Engine>())
}

fn about(engine: Engine) -> String {
    let about = engine.backend().map_or("Not included in this build", |backend| backend.about);
    match engine == default_engine() {
        true if about.is_empty() => "The default for a new data directory".to_owned(),
        true => format!("{about}; the default for a new data directory"),
        false => about.to_owned(),
    }
}

/// Whether a node on this engine needs --allow-unsafe-voters to vote in a multi-node cluster.
pub(crate) fn is_unsafe(engine: Engine, data_dir: &std::path::Path) -> bool {
    engine.backend().is_some_and(|backend| !backend.survives_power_loss_in(data_dir))
}

/// Whether a node on this engine loses all data when it exits.
pub(crate) fn is_volatile(engine: Engine) -> bool {
    engine.backend().is_some_and(|backend| backend.is_volatile)
}

pub(crate) fn store_location(engine: Engine) -> StoreLocation {
    // Only a built-in engine can be known but missing.
    engine.backend().map_or(StoreLocation::Directory, |backend| (backend.store_location)())
}

/// Warns before a command reads stores that it may take over. At a terminal, the user must confirm.
pub(crate) fn warn_of_takeover(engine: Engine, dir: &std::path::Path) -> Result<(), Failure> {
    if !matches!(store_location(engine), StoreLocation::Unknown) {
        return Ok(());
    }
    print_error(format_args!(
        "warning: the {engine} engine cannot open its stores read-only. If they are on a server, this command may write to \
         them, and stop a node that runs on another copy of {}",
        dir.display()
    ));
    if std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
        print_error("Type `yes` to continue:");
        if !std::io::stdin().lines().next().is_some_and(|line| line.is_ok_and(|line| line.trim() == "yes")) {
            return Err(Failure::new("not confirmed; no store was opened").next("d-engine status"));
        }
    }
    Ok(())
}

/// # Errors
/// This binary was built without the engine.
pub(crate) fn available(engine: Engine) -> Result<(), Failure> {
    if engine.is_available() {
        return Ok(());
    }
    let needs = if engine == Engine::Rocksdb {
        " (the build requires a C++ compiler and libclang, and takes about half an hour)"
    } else {
        ""
    };
    let why = format!(
        "this d-engine binary was built without the {engine} storage engine; rebuild it with the {engine} feature{needs}"
    );
    Err(Failure::usage(why).next(format!("cargo install --locked --path d-engine-cli --features {engine}")))
}
