//! Converts a directory of version 0.3.5 to the layout of `OnDisk`.
//!
//! That version keeps each database in a numbered subdirectory, of which the highest is current, and prepares the next in `incoming`.

use std::fs;
use std::path::Path;

use d_engine::state_machine::{Error, Result};
use d_engine::storage::directory::{FileLock, sync_dir};

use crate::database::Database;

const INCOMING: &str = "incoming";
const GENERATION: &str = "d-engine.gen-";

/// Renames the database that version 0.3.5 has left in `dir`, if there is one. After a crash, call it again.
///
/// # Errors
/// If that version is using the directory, or has created another database in it since the last migration, or on an I/O error.
pub fn migrate(dir: &Path) -> Result<()> {
    if !dir.try_exists()? || (numbered(dir, "")?.is_empty() && !dir.join(INCOMING).is_dir()) {
        return Ok(());
    }
    let _lock = FileLock::of_directory(dir)?;
    let mut obsolete = numbered(dir, "")?;
    let current = obsolete.pop();
    if let Some(current) = &current {
        let position = |name: &str| Ok::<_, Error>(Database::open(&dir.join(name), false)?.progress().applied.index);
        // The others go only if this one opens.
        let applied = position(current)?;
        if let Some(migrated) = numbered(dir, GENERATION)?.pop() {
            return Err(Error::invalid(format!(
                "{} holds both {current} (at entry {applied}) and {migrated} (at entry {}), because version 0.3.5 has run on it \
                 since its upgrade. Move the one that is behind out of that directory",
                dir.display(),
                position(&migrated)?
            )));
        }
    }
    obsolete.extend(dir.join(INCOMING).is_dir().then(|| INCOMING.to_owned()));
    // Each step is durable before the next, so that no crash can make an obsolete database the highest.
    sync_dir(dir)?;
    obsolete.iter().try_for_each(|name| fs::remove_dir_all(dir.join(name)))?;
    sync_dir(dir)?;
    if let Some(current) = current {
        fs::rename(dir.join(current), dir.join(format!("{GENERATION}1")))?;
    }
    Ok(sync_dir(dir)?)
}

/// Returns the names in `dir` that consist of `prefix` and a number, with the highest last.
fn numbered(dir: &Path, prefix: &str) -> Result<Vec<String>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_prefix(prefix)?.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers.iter().map(|number| format!("{prefix}{number}")).collect())
}
