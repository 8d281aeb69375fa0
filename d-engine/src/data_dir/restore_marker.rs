//! Marker files that prevent a node from starting in a data directory.
//!
//! Each marker is durable before its operation begins, and is removed or kept when that completes. However the
//! operation is interrupted, the marker distinguishes the directory from a usable one.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use d_engine_core::Result;

use crate::StartupError;
pub(crate) use crate::file_names::ADOPTING;
use crate::file_names::READ_ONLY;
pub(crate) use crate::file_names::REPLACED;
pub(crate) use crate::file_names::RESTORING;
use crate::util::fs::{io_error, private, sync_dir};

/// Refuses a directory with a marker.
pub(crate) fn check(dir: &Path) -> Result<(), StartupError> {
    if is_set(dir, RESTORING) {
        return Err(StartupError::HalfMade { path: dir.display().to_string() });
    }
    if is_set(dir, ADOPTING) {
        let why = format!(
            "the adoption of the database in {} is still running or was interrupted. Do not delete the directory; run the \
             `adopt` command (recovery::adopt) again",
            dir.display()
        );
        return Err(StartupError::Conflict { why });
    }
    if is_set(dir, REPLACED) {
        return Err(StartupError::Replaced { path: dir.display().to_string() });
    }
    if is_set(dir, READ_ONLY) {
        let why = format!(
            "{} is a command's read-only copy of a data directory; start the node on the original",
            dir.display()
        );
        return Err(StartupError::Conflict { why });
    }
    Ok(())
}

pub(crate) fn is_set(dir: &Path, name: &str) -> bool {
    fs::symlink_metadata(dir.join(name)).is_ok()
}

/// Sets a marker, durably; false if it was set already.
pub(crate) fn set(dir: &Path, name: &str, why: &str) -> Result<bool> {
    let path = dir.join(name);
    let mut file = match private().write(true).create_new(true).open(&path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(false),
        file => file.map_err(io_error("creating", &path))?,
    };
    file.write_all(why.as_bytes()).and_then(|()| file.sync_all()).map_err(io_error("writing", &path))?;
    sync_dir(dir)?;
    Ok(true)
}

/// Takes a marker away, durably. Everything else in the directory has its name durably before.
pub(crate) fn clear(dir: &Path, name: &str) -> Result<()> {
    sync_dir(dir)?;
    let path = dir.join(name);
    fs::remove_file(&path).map_err(io_error("removing", &path))?;
    sync_dir(dir)
}
