//! Storage engines by name, and what to do where this build lacks one.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use d_engine::config::Engine;

use super::failure::Failure;

/// Reads the name of an engine.
pub(crate) fn engine() -> impl TypedValueParser<Value = Engine> {
    let value = |engine: &Engine| PossibleValue::new(engine.name()).help(about(*engine));
    let names = PossibleValuesParser::new(Engine::ALL.iter().map(value));
    names.try_map(|name| name.parse::<Engine>())
}

fn about(engine: Engine) -> &'static str {
    match engine {
        Engine::File => {
            "Keeps all data in memory and persists it in log and checkpoint files; the default for a new data directory"
        }
        Engine::Mem => "Memory only; all data is lost on restart",
        Engine::Rocksdb => "RocksDB, for data sets larger than memory; the log is stored in files",
        Engine::Sled => "sled (experimental); data may be lost in a power failure",
        _ => "",
    }
}

/// Whether a node on it votes in a cluster of several only with --allow-unsafe-voters.
pub(crate) fn is_unsafe(engine: Engine) -> bool {
    matches!(engine, Engine::Mem | Engine::Sled)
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
    Err(Failure::usage(why).next(format!("cargo install --path d-engine-cli --features {engine}")))
}
