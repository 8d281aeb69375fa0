//! The sources of settings: a configuration file, environment variables and `--set`.

use std::path::PathBuf;

use clap::Args;
use d_engine::ConfigErrors;
use d_engine::config::{Engine, StorageOptions};

use super::failure::Failure;

/// The storage engine's own options, for a command that opens stores without running a node.
#[derive(Debug, Args)]
pub(crate) struct OptionArguments {
    /// Configuration file from which to read storage.options
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Sets an option of the storage engine; overrides the file and D_ENGINE__STORAGE__OPTIONS__NAME
    #[arg(long = "set", value_name = "storage.options.NAME=VALUE", value_parser = setting)]
    pub(crate) settings: Vec<(String, String)>,
}

impl OptionArguments {
    /// Loads the options, and refuses those that `engine` does not declare.
    pub(crate) fn load(&self, engine: Engine) -> Result<StorageOptions, Failure> {
        let file = path(self.config.clone());
        let options = StorageOptions::load(file.as_deref(), environment(), self.settings.clone()).map_err(refusal)?;
        // The values are checked when a store is opened, because some commands work without one.
        engine.backend().map_or(Ok(()), |backend| options.check(backend)).map_err(refusal)?;
        Ok(options)
    }
}

pub(crate) fn refusal(errors: ConfigErrors) -> Failure {
    Failure::usage(errors).next("d-engine config explain storage.options")
}

/// Parses `SECTION.KEY=VALUE`, and refuses a secret option.
pub(crate) fn setting(text: &str) -> Result<(String, String), String> {
    // Errors quote the key. If the first equals sign belongs to a URL or a password, the "key" includes part of that.
    let pair = text.split_once('=').filter(|(key, _)| !key.trim().contains([':', '/', '@', ' ', '\t']));
    let (key, value) = pair.ok_or("expected SECTION.KEY=VALUE, such as raft.heartbeat_interval_ms=50")?;
    let name = key.trim();
    if StorageOptions::is_secret(name) {
        let variable = name.to_ascii_uppercase().replace('.', "__");
        return Err(format!(
            "{name} is secret, and other users can see the arguments of a process; set it in the configuration file \
             or in D_ENGINE__{variable}"
        ));
    }
    Ok((key.to_owned(), value.to_owned()))
}

/// The environment variables that are UTF-8, and those of the secret in any case, because a node without them would be open.
pub(crate) fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        let is_kept = value.to_str().is_some() || name.contains("SECRET");
        is_kept.then(|| (name, value.to_string_lossy().into_owned()))
    })
}

/// The path of a configuration file, which may be standard input.
pub(crate) fn path(named: Option<PathBuf>) -> Option<PathBuf> {
    named.map(|path| if path.as_os_str() == "-" { "/dev/stdin".into() } else { path })
}
