//! Selects the layout of the key-value history, so that a directory from 0.3.3 or earlier can still be downgraded.
//!
//! The choice is recorded in the directory, because an empty store does not show its age: a repair empties the store, and so does
//! every crash on sled. Both layouts are always readable, so a lost marker only makes puts slower.

use std::path::Path;

use super::engine_name::name_of;
use super::traces::has_no_files;
use crate::file_names::{HISTORY_BY_REVISION, KV, MACHINE};
use crate::util::fs::replace;

/// Whether no node has used the directory yet.
pub(crate) fn is_new(dir: &Path) -> bool {
    matches!(name_of(dir), Ok(None)) && has_no_files(dir, KV) && !dir.join(MACHINE).exists()
}

/// Returns whether the history is stored by revision. A directory that `was_new` before its stores were opened is marked first.
pub(crate) fn select_by_revision(dir: &Path, was_new: bool) -> bool {
    let marker = dir.join(HISTORY_BY_REVISION);
    if was_new && let Err(error) = replace(&marker, "") {
        tracing::warn!(%error, "cannot record the layout of the history; this node keeps the slower layout of 0.3.3");
    }
    marker.exists()
}
