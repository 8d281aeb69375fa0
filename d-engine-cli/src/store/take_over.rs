//! `store take-over`: lets a copy of a data directory replace its original.

use std::path::PathBuf;

use clap::Args;
use d_engine::recovery::Takeover;
use d_engine::{NodeConfig, StartupError};

use crate::common::engine::available;
use crate::common::failure::{Failure, OrFail as _};
use crate::common::output::print_error;
use crate::common::settings::OptionArguments;
use crate::program;

const HELP: &str = "d-engine help store take-over";

#[derive(Debug, Args)]
pub(crate) struct TakeOver {
    /// Data directory of a stopped node
    dir: PathBuf,
    /// Also accepts stores that another directory has used since. The node then serves that directory's writes, and can lack its own
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    options: OptionArguments,
}

pub(super) fn take_over(arguments: &TakeOver) -> Result<(), Failure> {
    let dir = &arguments.dir;
    let names_none =
        || Failure::usage(format!("{} is not a copy, and names no store on a server", dir.display())).next(HELP);
    let engine = d_engine::storage::engine_of(dir).or_try("d-engine --version")?.ok_or_else(names_none)?;
    available(engine)?;
    let mut config = NodeConfig::for_dir(dir).engine(engine);
    config.storage.options = arguments.options.load(engine)?;
    let takeover = if arguments.force { Takeover::Force } else { Takeover::IfCurrent };
    let is_copy = d_engine::internal::is_copy(dir).or_try(HELP)?;
    let names = program::builder(config).take_over_stores(takeover).map_err(|error| match error {
        StartupError::Locked { path } => {
            Failure::new(format!("{path} is in use by another process; stop the node first")).next("d-engine status")
        }
        StartupError::Storage { .. } => Failure::new(error).next("d-engine config explain storage.options"),
        _ => Failure::new(error).next(HELP),
    })?;
    let change = match names.is_empty() {
        true if !is_copy => return Err(names_none()),
        true => "replaces its original".to_owned(),
        false => format!("owns {}", names.join(" and ")),
    };
    print_error(format_args!("{} now {change}. Delete its other copies", dir.display()));
    Ok(())
}
