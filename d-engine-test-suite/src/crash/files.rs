//! Copies and lists store directories, and provides a location for those that need not be durable.

use std::path::{Path, PathBuf};

pub(crate) use d_engine_core::directory::copy_dir;
use tempfile::TempDir;

use crate::crash::process::MEMORY;

/// Starts the name of a directory that holds a received snapshot. The disk model follows its files, which a store may link or copy.
pub(crate) const RECEIVED: &str = "d-engine-received-";

/// Every file below a directory, in order.
pub(crate) fn files_below(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            files.extend(files_below(&entry.path())?);
        } else {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}

/// A directory in memory where there is one with room, for what need not be durable.
pub(crate) fn in_memory() -> std::io::Result<TempDir> {
    const ROOM: u64 = 512 << 20;
    let place = std::env::var_os(MEMORY).unwrap_or_else(|| "/dev/shm".into());
    let has_room = super::os::free_bytes(place.as_ref()).is_some_and(|free| free >= ROOM);
    if has_room { TempDir::new_in(place).or_else(|_| TempDir::new()) } else { TempDir::new() }
}
