//! `config init`: generates a commented configuration file.

use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;

use clap::Args;
use d_engine::NodeConfig;
use d_engine::storage::directory::private_file;

use super::setting;
use crate::common::failure::Failure;
use crate::common::input::quoted;
use crate::common::output::{print, print_bytes};

/// Creates a configuration file that documents every key in comments; never overwrites an existing file
#[derive(Debug, Args)]
pub(super) struct Init {
    /// File to create, or - for standard output (the default)
    file: Option<PathBuf>,
    /// Sets a key in the new file
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, String)>,
}

pub(super) fn init(arguments: Init) -> Result<(), Failure> {
    // Off by default only for compatibility. As a variable, it yields to --set.
    let repair = ("D_ENGINE__REPAIR__AUTOMATIC".to_owned(), "true".to_owned());
    let config = NodeConfig::load(None, [repair], arguments.settings);
    let config = config.map_err(|errors| Failure::usage(errors).next("d-engine config explain"))?;
    let text = config.to_commented_toml();
    let Some(path) = arguments.file.filter(|path| path.as_os_str() != "-") else {
        print_bytes(text.as_bytes());
        return Ok(());
    };
    let name = quoted(&path.display().to_string());
    // The file is where secret options go.
    let made = private_file().write(true).create_new(true).open(&path);
    match made.and_then(|mut file| file.write_all(text.as_bytes())) {
        Ok(()) => {
            print(format_args!("created {name}; edit it, then run: d-engine serve --config {name}"));
            Ok(())
        }
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let why = format!("{} already exists and was not overwritten", path.display());
            Err(Failure::new(why).next(format!("d-engine config check {name}")))
        }
        Err(error) => {
            Err(Failure::new(format!("cannot write {}: {error}", path.display())).next("d-engine config init"))
        }
    }
}
