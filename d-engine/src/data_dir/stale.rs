//! The directory `kv.stale`, which holds the key-value data of an unclean stop until it has been rebuilt.
//!
//! It is next to `kv`, or inside it if `kv` is a mount point or a symbolic link, and must therefore stay in place.

use std::path::{Path, PathBuf};

use d_engine_core::{Error, Result};
use d_engine_raft::StartError;

use super::volume;
use crate::StartupError;
use crate::file_names::DISCARDED;
pub(crate) use crate::file_names::KV;
pub(crate) use crate::file_names::STALE;
use crate::util::fs::{parent, sync_dir};

/// Collects the files inside `kv`, and becomes [`STALE`] once it has all of them.
const COLLECTING: &str = "kv.stale.tmp";

/// Returns the stale data of the data directory `dir`, if it has any.
pub(crate) fn find(dir: &Path) -> Option<PathBuf> {
    [dir.join(STALE), dir.join(KV).join(STALE)].into_iter().find(|path| path.is_dir())
}

/// Durably leaves `kv` without a store.
pub(crate) fn set_aside(dir: &Path) -> Result<()> {
    let kv = dir.join(KV);
    // An earlier rebuild was interrupted, so `kv` holds nothing but its partial result.
    if find(dir).is_some() {
        contents(&kv)?.iter().try_for_each(|path| volume::remove(path))?;
        return sync_dir(&kv);
    }
    if !kv.is_symlink() && volume::rename_whole(&kv, &dir.join(STALE))? {
        return Ok(());
    }
    volume::gather(&kv, contents(&kv)?, &kv.join(COLLECTING), &kv.join(STALE))
}

/// Deletes the stale data durably, if there is any. It is renamed first, because a recovery would prefer even a part of it to `kv`.
pub(crate) fn remove(dir: &Path) -> Result<()> {
    finish_removal(dir)?;
    let Some(stale) = find(dir) else { return Ok(()) };
    // A full disk or an overlay file system may refuse the rename, and the space is needed all the same.
    if std::fs::rename(&stale, stale.with_file_name(DISCARDED)).is_err() {
        return volume::remove(&stale);
    }
    sync_dir(parent(&stale))?;
    finish_removal(dir)
}

/// Deletes what an interrupted [`remove`] has left.
pub(crate) fn finish_removal(dir: &Path) -> Result<()> {
    let places = [dir.join(DISCARDED), dir.join(KV).join(DISCARDED)];
    places.iter().filter(|path| path.is_dir()).try_for_each(|path| volume::remove(path))
}

/// Lists what belongs to the store in one of its directories, which may not exist.
pub(crate) fn contents(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = volume::contents(dir)?;
    paths.retain(|path| !path.ends_with(STALE) && !path.ends_with(DISCARDED));
    Ok(paths)
}

/// Names the stale data in the error of a start that could not rebuild it.
pub(crate) fn mention(config: &crate::NodeConfig, error: StartupError) -> StartupError {
    let Some(stale) = find(&config.node.data_dir) else { return error };
    let note = format!("the data of the last run, which may be incomplete, is kept in {}", stale.display());
    match error {
        StartupError::Storage { doing, source: Error::Corrupt { place, indexes } } => {
            StartupError::Storage { doing, source: Error::Corrupt { place: format!("{place}; {note}"), indexes } }
        }
        StartupError::Directory(
            StartError::SnapshotLost { .. } | StartError::StateBehindLog { .. } | StartError::NoMembership,
        ) => StartupError::Damaged { why: format!("{}; {note}", error.advised_for(config)) },
        error => error,
    }
}
