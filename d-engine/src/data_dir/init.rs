//! The file `INIT`, by which an operator lets a node that knows no other member found a cluster.
//!
//! A setting would still apply when the node's volume is missing. The file is then missing too.

use std::path::Path;

use d_engine_core::Result;

use super::restore_marker;
use crate::file_names::INIT;
use crate::util::fs::make_dir_all;

/// Lets the node in the data directory `dir` found a cluster, unless it has one or finds one. Creates the directory if necessary.
pub fn init(dir: &Path) -> Result<()> {
    make_dir_all(dir)?;
    restore_marker::set(dir, INIT, "The node in this directory may found a cluster.\n").map(drop)
}

pub(crate) fn is_initialised(dir: &Path) -> bool {
    restore_marker::is_set(dir, INIT)
}
