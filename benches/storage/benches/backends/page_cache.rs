//! Eviction from the page cache, for the cases that read from disk.

use std::fs::File;
use std::io;
use std::path::Path;

pub(crate) const CAN_EVICT: bool = cfg!(target_os = "linux");

/// Removes the files below `path` from the page cache.
pub(crate) fn evict(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return std::fs::read_dir(path)?.try_for_each(|entry| evict(&entry?.path()));
    }
    let file = match File::open(path) {
        // Backends delete obsolete files in the background.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    // Dirty pages would stay.
    file.sync_data()?;
    #[cfg(target_os = "linux")]
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    Ok(())
}
