//! Replaces a data directory with a recovered one, and keeps the old data.
//!
//! Where possible, the new directory is built next to the old one, and the two are exchanged atomically. If the directory is a mount point
//! or has [volumes](volume), its contents are moved instead. The marker `REPLACED` keeps nodes out meanwhile, and the name of the
//! subdirectory with the new data tells the next recovery how to continue:
//!
//! | Subdirectory | State |
//! |---|---|
//! | `.recovering-ID` | It is being built, and the old data is untouched |
//! | `.recovered-ID` | It is complete, and the old data is being moved to `.replaced-ID` |
//! | `.installing-ID` | The old data has been moved, and the new data is being moved up |

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use d_engine_core::Error;

use super::{RebuildError, abandon, claim};
use crate::data_dir::restore_marker::{self, REPLACED, RESTORING};
use crate::data_dir::volume::{self, STORES};
use crate::file_names::ENGINE;
use crate::util::fs::{
    FileLock, entries, exchange, io_error, lock, make_dir_all, parent, rename_new, sync_dir, sync_file,
};
use crate::util::os::is_mount_point;

const RECOVERING: &str = ".recovering-";
const RECOVERED: &str = ".recovered-";
const INSTALLING: &str = ".installing-";
const OLD: &str = ".replaced-";

/// A new directory that is to replace a data directory.
pub(super) struct Replacement {
    dir: PathBuf,
    pub(super) made: PathBuf,
    id: String,
    /// Keeps other recoveries out once the old stores are closed.
    _lock: Option<FileLock>,
}

impl Replacement {
    /// Claims a new directory for `cluster`, and removes those that interrupted recoveries have left incomplete.
    pub(super) fn begin(dir: &Path, cluster: u128) -> Result<Self, RebuildError> {
        let failed = || RebuildError::storage("creating the new data directory");
        let lock = lock(dir, dir).map_err(failed())?;
        remove_half_made(&dir.join(RECOVERING));
        remove_half_made(&next_to(dir, RECOVERING, ""));
        let id = format!("{:08x}", cluster >> 96);
        let (mut made, outside) = (inside(dir, RECOVERING, &id), next_to(dir, RECOVERING, &id));
        claim(&made)?;
        let staged = STORES.iter().try_for_each(|name| volume::stage(&dir.join(name), &made.join(name)));
        staged.inspect_err(|_| abandon(&made, false)).map_err(failed())?;
        let has_volumes = STORES.iter().any(|name| made.join(name).exists());
        // The rename fails if `dir` is a mount point, or its parent is read-only.
        if !has_volumes && fs::rename(&made, &outside).is_ok() {
            made = outside;
            sync_dir(parent(dir)).map_err(failed())?;
        }
        Ok(Self { dir: dir.to_path_buf(), made, id, _lock: lock })
    }

    /// Refuses new data whose place is taken by a mount that holds none of the node's stores.
    pub(super) fn check(&self) -> Result<(), Error> {
        let others = names(&self.made)?.into_iter().filter(|name| !is_store(name));
        match others.map(|name| self.dir.join(name)).find(|path| is_mount_point(path)) {
            Some(path) if self.made.starts_with(&self.dir) => Err(Error::unsupported(format!(
                "{} is a mount point, but only {} can be volumes",
                path.display(),
                STORES.join(", ")
            ))),
            _ => Ok(()),
        }
    }

    /// Puts the new data in place, durably, and returns where the old data is. The old directory must be marked as replaced.
    pub(super) fn finish(self) -> Result<PathBuf, RebuildError> {
        let Self { dir, made, id, .. } = &self;
        if !made.starts_with(dir) && exchange(dir, made).is_ok() {
            sync_dir(parent(dir)).map_err(RebuildError::storage("syncing the parent directory"))?;
            let old = next_to(dir, OLD, id);
            if let Err(error) = rename_new(made, &old) {
                tracing::warn!(%error, "failed to rename the old directory; it remains under its temporary name");
                return Ok(made.clone());
            }
            return Ok(old);
        }
        fs::rename(made, inside(dir, RECOVERED, id)).map_err(|source| RebuildError::NotInPlace {
            made: made.display().to_string(),
            dir: dir.display().to_string(),
            source,
        })?;
        move_contents(dir, id).map_err(RebuildError::storage("moving the recovered data into place"))?;
        Ok(inside(dir, OLD, id))
    }
}

/// Completes a replacement that was interrupted while it moved the contents of `dir`.
pub(super) fn resume(dir: &Path) -> Result<(), Error> {
    // A path that cannot be listed is reported by the caller.
    for name in names(dir).unwrap_or_default() {
        let name = name.to_string_lossy();
        if let Some(id) = name.strip_prefix(RECOVERED).or_else(|| name.strip_prefix(INSTALLING)) {
            let _lock = lock(dir, dir)?;
            move_contents(dir, id)?;
        }
    }
    Ok(())
}

fn move_contents(dir: &Path, id: &str) -> Result<(), Error> {
    let [recovered, installing, old] = [RECOVERED, INSTALLING, OLD].map(|prefix| inside(dir, prefix, id));
    if recovered.exists() {
        STORES.iter().try_for_each(|name| volume::check_staged(&recovered.join(name), &dir.join(name)))?;
        sync_dir(dir)?;
        make_dir_all(&old)?;
        for name in [REPLACED, ENGINE].into_iter().filter(|name| dir.join(name).exists()) {
            fs::copy(dir.join(name), old.join(name)).map_err(io_error("writing", &old.join(name)))?;
            sync_file(&old.join(name))?;
        }
        move_out(dir, &old, |name| {
            [REPLACED, ENGINE].contains(&name)
                || volume::SYSTEM_ENTRIES.contains(&name)
                || name.starts_with(RECOVERED)
                || name.starts_with(OLD)
        })?;
        rename_new(&recovered, &installing)?;
    }
    for name in names(&installing)? {
        volume::move_in(&installing.join(&name), &dir.join(&name))?;
    }
    fs::remove_dir(&installing).map_err(io_error("removing", &installing))?;
    restore_marker::clear(dir, REPLACED)
}

/// Moves everything in `from` to `to`, durably, except the names that stay.
fn move_out(from: &Path, to: &Path, stays: impl Fn(&str) -> bool) -> Result<(), Error> {
    for name in names(from)?.into_iter().filter(|name| !stays(&name.to_string_lossy())) {
        let (entry, kept) = (from.join(&name), to.join(&name));
        if is_store(&name) {
            volume::move_out(&entry, &kept)?;
            continue;
        }
        match fs::rename(&entry, kept) {
            // Something else is mounted there, such as certificates or a configuration file.
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {}
            renamed => renamed.map_err(io_error("moving", &entry))?,
        }
    }
    sync_dir(to)?;
    sync_dir(from)
}

/// Removes the incomplete directories whose paths start with `prefix`.
fn remove_half_made(prefix: &Path) {
    let (dir, prefix) = (parent(prefix), prefix.file_name().unwrap_or_default());
    for name in names(dir).unwrap_or_default() {
        if name.as_encoded_bytes().starts_with(prefix.as_encoded_bytes())
            && restore_marker::is_set(&dir.join(&name), RESTORING)
        {
            abandon(&dir.join(name), false);
        }
    }
}

fn is_store(name: &OsStr) -> bool {
    STORES.iter().any(|store| name == *store)
}

fn names(dir: &Path) -> Result<Vec<OsString>, Error> {
    let paths = entries(dir).map_err(io_error("listing", dir))?;
    Ok(paths.iter().filter_map(|path| path.file_name()).map(OsStr::to_owned).collect())
}

fn inside(dir: &Path, prefix: &str, id: &str) -> PathBuf {
    dir.join(format!("{prefix}{id}"))
}

fn next_to(dir: &Path, suffix: &str, id: &str) -> PathBuf {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    dir.with_file_name(format!("{name}{suffix}{id}"))
}
