//! Removes complete snapshots, so that a crash never leaves a part of one under its name.

use std::sync::Arc;

use d_engine_core::{Error, LogId, Result};

use super::files::METADATA;
use super::{DISCARDED, Record, SnapshotStore, name_of};
use crate::util::fs::{entries, io_error};

impl SnapshotStore {
    pub(super) fn remove_old(&self, old: Vec<Arc<Record>>) {
        old.into_iter().for_each(|record| self.remove_superseded(&name_of(record.at())));
    }

    /// Removes the directories without metadata that are older than the snapshot that was just built. Nothing can load them. They are
    /// left by a crash during a removal in place, which a full disk can require, and which versions up to 0.3.3 always used.
    pub(super) fn remove_remnants(&self, built: LogId) {
        for path in entries(&self.dir).unwrap_or_default() {
            if let Some(name) = path.file_name().and_then(|name| name.to_str())
                && parse_name(name).is_some_and(|at| at.index < built.index)
                && matches!(self.place.with(&path, |dir| Ok(dir.join(METADATA).try_exists()?)), Ok(false))
            {
                self.remove_superseded(name);
            }
        }
    }

    fn remove_superseded(&self, name: &str) {
        let removed = match self.remove_atomically(name) {
            // A full disk may refuse the rename, and this removal is what frees space.
            Err(Error::NoSpace { .. }) => self.place.remove(&self.dir.join(name)),
            removed => removed,
        };
        if let Err(error) = removed {
            tracing::warn!(%error, "failed to remove an old snapshot");
        }
    }

    /// Renames the directory durably, if it exists, and then deletes its files. After a crash, the next start deletes the rest.
    pub(super) fn remove_atomically(&self, name: &str) -> Result<()> {
        let path = self.dir.join(name);
        if !path.exists() {
            return Ok(());
        }
        // Removals can run concurrently, so each has its own name.
        let discarded = self.dir.join(format!("{DISCARDED}_{}", name.replace('-', "_")));
        self.place.remove(&discarded)?;
        self.place.rename(&path, &discarded).map_err(io_error("discarding", &path))?;
        self.place.sync()?;
        self.place.remove(&discarded)
    }
}

/// The inverse of [`name_of`].
fn parse_name(name: &str) -> Option<LogId> {
    let (index, term) = name.split_once('-')?;
    Some(LogId::new(term.parse().ok()?, index.parse().ok()?)).filter(|at| name_of(*at) == name)
}
