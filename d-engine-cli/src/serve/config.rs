//! `config`: creates, checks and explains a node's configuration.

mod check;
mod explain;
mod init;
mod reference;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use d_engine::config::{Explained, Origin};
use d_engine::{ConfigErrors, NodeConfig};
use serde_json::{Value, json};

use crate::common::failure::Failure;
use crate::common::output::{Format, print_error};
pub(crate) use crate::common::settings::{environment, path, setting};

/// Lists the configuration keys, the values that `serve` would use, and the source of each value
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "The configuration file is in TOML format. For example, to set node.id, write `id = 1` in the `[node]` \
        section, or set the environment variable D_ENGINE__NODE__ID."
)]
pub(crate) struct ConfigArguments {
    #[command(subcommand)]
    command: Option<ConfigCommand>,
    #[command(flatten)]
    layers: Layers,
    /// Shows the default values
    #[arg(long, conflicts_with_all = ["config", "settings"])]
    defaults: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    Init(init::Init),
    Check(check::Check),
    Explain(explain::Explain),
    /// Prints the reference tables for docs/configuration.md
    #[command(hide = true)]
    Reference,
}

/// What a configuration is made of, beside the environment.
#[derive(Debug, Args)]
struct Layers {
    /// Configuration file, or - for standard input; environment variables (D_ENGINE__SECTION__KEY) and flags override the file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Sets a configuration key
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, String)>,
}

impl Layers {
    /// Every key with its value and origin. Variables that would have no effect are named on standard error.
    fn load(self) -> Result<(NodeConfig, Vec<Explained>), ConfigErrors> {
        ineffective_variables(environment().map(|(name, _)| name)).iter().for_each(print_error);
        NodeConfig::load_explained(path(self.config).as_deref(), environment(), self.settings)
    }
}

/// Variables that look like settings and have no effect, with what was probably meant.
pub(crate) fn ineffective_variables(names: impl Iterator<Item = String>) -> Vec<String> {
    let meant = |name: &String| {
        // These are for the commands that ask a cluster.
        let name = name
            .strip_prefix("D_ENGINE_")
            .filter(|name| !["TLS_CA", "TLS_CERT", "TLS_KEY", "TLS_CRL"].contains(name))?
            .to_lowercase();
        d_engine::config::keys().iter().find(|key| key.name().replace('.', "_") == name)
    };
    names
        .filter_map(|name| {
            let key = meant(&name)?;
            let (right, key) = (key.variable(), key.name());
            Some(format!("WARNING: the environment variable {name} has no effect; use {right} to set {key}"))
        })
        .collect()
}

pub(crate) fn config(arguments: ConfigArguments) -> Result<(), Failure> {
    let ConfigArguments { command, layers, defaults, output } = arguments;
    let found = match command {
        Some(ConfigCommand::Init(arguments)) => return init::init(arguments),
        Some(ConfigCommand::Check(arguments)) => return check::check(arguments),
        Some(ConfigCommand::Explain(arguments)) => return explain::explain(arguments),
        Some(ConfigCommand::Reference) => {
            reference::print_tables();
            return Ok(());
        }
        None if defaults => NodeConfig::load_explained(None, [], []),
        None => layers.load(),
    };
    let (_, keys) = found.map_err(|errors| Failure::usage(errors).next("d-engine config --defaults"))?;
    let rows: Vec<_> = keys.iter().map(row).collect();
    output.print_rows(&["KEY", "VALUE", "SOURCE", "DESCRIPTION"], &rows, || keys.iter().map(as_json).collect());
    Ok(())
}

fn row(setting: &Explained) -> Vec<String> {
    vec![setting.key.to_owned(), setting.value.clone(), origin(&setting.origin), setting.about.to_owned()]
}

fn as_json(setting: &Explained) -> Value {
    let from = origin(&setting.origin);
    json!({ "key": setting.key, "value": setting.value, "from": from, "meaning": setting.about })
}

fn origin(origin: &Origin) -> String {
    match origin {
        Origin::File(line) => format!("line {line}"),
        Origin::Environment(variable) => variable.clone(),
        Origin::Override => "flag".to_owned(),
        _ => "default".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_with_an_underscore_too_few_is_named() {
        let names = ["D_ENGINE_NODE_ID", "D_ENGINE__NODE__ID", "D_ENGINE_ENDPOINTS", "D_ENGINE_SERVICE_HOST", "PATH"];
        let said = ineffective_variables(names.map(str::to_owned).into_iter());
        assert_eq!(said.len(), 1, "{said:?}");
        assert!(said[0].contains("D_ENGINE_NODE_ID has no effect; use D_ENGINE__NODE__ID to set node.id"), "{said:?}");
    }
}
