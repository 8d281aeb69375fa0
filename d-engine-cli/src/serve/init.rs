//! `init`: lets a node that knows no other member found a cluster.

use std::path::PathBuf;

use clap::Args;

use crate::common::failure::{Failure, OrFail as _};
use crate::common::output::print;
use crate::common::owner::{self, Archive};

/// Lets the first node of a new cluster start, if other machines can reach it and it has no seeds
///
/// Run this once, before or after you start that node, and never from a script that runs at every boot. Without it, the node waits,
/// because its data directory may be empty only for lack of its volume. A node on loopback or with a list of seeds needs no such step.
#[derive(Debug, Args)]
pub(crate) struct Init {
    /// Data directory of the node
    #[arg(long, value_name = "DIR", env = "D_ENGINE__NODE__DATA_DIR")]
    data: PathBuf,
}

pub(crate) fn init(Init { data }: Init) -> Result<(), Failure> {
    owner::require(&data, Archive::None)?;
    d_engine::internal::init(&data).or_try("d-engine init --help")?;
    print(format_args!("the node in {} may now found a cluster, unless it already belongs to one", data.display()));
    Ok(())
}
