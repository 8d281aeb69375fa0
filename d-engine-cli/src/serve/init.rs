//! `init`: lets a node that knows no other member found a cluster.

use std::path::PathBuf;

use clap::Args;
use d_engine::NodeConfig;

use super::config::{environment, path};
use crate::common::failure::{Failure, OrFail as _};
use crate::common::output::print;
use crate::common::owner::{self, Archive};

/// Lets the first node of a new cluster start, if other machines can reach it and it has no seeds
///
/// Run this once, before or after you start that node, and never from a script that runs at every boot. Without it, the node waits,
/// because its data directory may be empty only for lack of its volume. A node on loopback or with a list of seeds needs no such step.
#[derive(Debug, Args)]
pub(crate) struct Init {
    /// Data directory of the node; node.data_dir by default
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Configuration file from which to read node.data_dir
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

pub(crate) fn init(Init { data, config }: Init) -> Result<(), Failure> {
    let flags = data.map(|dir| ("node.data_dir".to_owned(), dir.display().to_string()));
    let loaded = NodeConfig::load_explained(path(config).as_deref(), environment(), flags);
    let (config, _) = loaded.map_err(|errors| Failure::usage(errors).next("d-engine init --help"))?;
    let dir = &config.node.data_dir;
    owner::require(dir, Archive::None)?;
    d_engine::internal::init(dir).or_try("d-engine init --help")?;
    print(format_args!("the node in {} may now found a cluster, unless it already belongs to one", dir.display()));
    Ok(())
}
