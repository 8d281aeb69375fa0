//! Replaces a file that is still open, on Windows.
//!
//! One rename does that only with POSIX semantics, which NTFS has and FAT and Wine lack. Without them, the old file moves away first.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use crate::directory::parent_of;

const RETIRED: &str = "retired-";

/// Renames `from` to `to`. After a crash, call [`resume`] before using either.
pub fn replace(from: &Path, to: &Path) -> io::Result<()> {
    // A removed file keeps its name until the last view of it is closed, so each needs another name.
    static NEXT: AtomicU64 = AtomicU64::new(0);
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && to.exists() => {}
        renamed => return renamed,
    }
    let retired = to.with_file_name(format!("{RETIRED}{}", NEXT.fetch_add(1, Ordering::Relaxed)));
    fs::rename(to, &retired)?;
    if let Err(error) = fs::rename(from, to) {
        return fs::rename(&retired, to).and(Err(error));
    }
    // If this fails, `resume` removes the file.
    let _ = fs::remove_file(retired);
    Ok(())
}

/// Completes a replacement that was interrupted after the old file had moved away.
pub fn resume(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent_of(to))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().strip_prefix(RETIRED).is_some_and(|number| number.parse::<u64>().is_ok())
        {
            if !to.try_exists()? && from.try_exists()? {
                fs::rename(from, to)?;
            }
            // A view may still have it open.
            let _ = fs::remove_file(entry.path());
        }
    }
    Ok(())
}
