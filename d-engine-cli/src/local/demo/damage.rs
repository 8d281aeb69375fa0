//! Damages the files of a stopped node, as a failing disk would.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

/// The number of bytes that are overwritten in each file.
const SECTOR: usize = 4096;

/// Overwrites the first sector of every larger file below `directory`, and returns the number of those files.
///
/// This needs no knowledge of a storage engine's layout, and spares the small files that only name the engine.
pub(super) fn overwrite_files(directory: &Path) -> io::Result<u64> {
    let mut count = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            count += overwrite_files(&entry.path())?;
        } else if metadata.is_file() && metadata.len() > SECTOR as u64 {
            File::options().write(true).open(entry.path())?.write_all(&[0xa5; SECTOR])?;
            count += 1;
        }
    }
    Ok(count)
}
