//! Selects the layout of the key-value history, so that a directory from 0.3.3 or earlier can still be downgraded.
//!
//! The choice is recorded in the directory, because an empty store does not show its age: a repair empties the store, and so does
//! every crash on sled. Both layouts are always readable, so a lost marker only makes puts slower.

use std::path::Path;

use d_engine_core::Result;

use super::engine_name::name_of;
use super::traces::has_no_files;
use crate::file_names::{HISTORY_BY_REVISION, KV, MACHINE, REPAIR};
use crate::util::fs::replace;

/// Whether no node has used the directory yet. A repair may have set aside everything except its marker.
pub(crate) fn is_new(dir: &Path) -> bool {
    matches!(name_of(dir), Ok(None))
        && has_no_files(dir, KV)
        && ![MACHINE, REPAIR].iter().any(|name| dir.join(name).exists())
}

/// Selects history by revision for a new directory.
pub(crate) fn select_by_revision(dir: &Path) -> Result<()> {
    replace(&dir.join(HISTORY_BY_REVISION), "")
}

pub(crate) fn is_by_revision(dir: &Path) -> bool {
    dir.join(HISTORY_BY_REVISION).exists()
}
