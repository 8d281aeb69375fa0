//! The marker `AHEAD`, of a node that has committed entries that its leader lacks.
//!
//! After a restart, the node could otherwise vote or win an election before it meets that leader again. Only an operator removes it.

use std::path::Path;

use d_engine_core::Result;

use crate::file_names::AHEAD;
use crate::util::fs::{private, read_optional, sync_dir, write_synced};

/// Marks `dir` durably, unless it is marked already. On a full disk, the marker may stay empty.
pub(crate) fn mark(dir: &Path, why: &str) -> Result<()> {
    let path = dir.join(AHEAD);
    if path.exists() {
        return Ok(());
    }
    let written = write_synced(private().write(true).create_new(true).open(&path), &path, format!("{why}\n"));
    sync_dir(dir).and(written)
}

/// Returns the explanation if `dir` is marked.
pub(crate) fn read(dir: &Path) -> Result<Option<String>> {
    const UNEXPLAINED: &str =
        "this node is ahead of its leader's history; keep its data directory, and see docs/disaster.md";
    Ok(read_optional(&dir.join(AHEAD))?.map(|bytes| match String::from_utf8_lossy(&bytes).trim() {
        "" => UNEXPLAINED.to_owned(),
        why => why.to_owned(),
    }))
}
