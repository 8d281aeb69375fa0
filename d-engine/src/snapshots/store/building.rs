//! Turns what a state machine has written into a kept snapshot. Its files are renamed and read, but never copied or changed.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine_core::snapshot::local;
use d_engine_core::snapshot::manifest::Manifest;
use d_engine_core::{Error, LogId, Result, Scrubber, SnapshotChecksum, SnapshotMetadata};
use d_engine_types::platform;

use super::files::{self, DATA, FILES, Kind};
use super::{BUILDING, Configuration, REPLACED, Record, SnapshotStore};
use crate::damage::is_disk_full;
use crate::snapshots::sequence::sync_directories;
use crate::util::fs::{create, create_dir, entries, io_error, sync_file, write_synced};
use crate::util::sync::lock;

/// The prefix of names that are not part of a snapshot: see `StateMachine::generate_snapshot_data`.
const LOCAL: &[u8] = b"local-";

/// The contents of the build directory.
#[derive(Clone, Copy)]
pub(crate) struct Written {
    pub(crate) checksum: SnapshotChecksum,
    /// The checksum is the SHA-256 of the only file, which therefore need not be read.
    pub(crate) is_hashed: bool,
    pub(crate) wanted: Wanted,
}

/// The kind of snapshot that a build must result in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    Portable,
    Local,
    /// A directory that consists mostly of hard links stays local, because hashing it would read the whole database.
    Cheaper,
}

impl Written {
    pub(crate) fn new(checksum: SnapshotChecksum, wanted: Wanted) -> Self {
        Self { checksum, is_hashed: false, wanted }
    }
}

impl SnapshotStore {
    /// An empty directory for the state machine to write a snapshot into.
    pub(crate) fn begin_build(&self) -> Result<PathBuf> {
        self.place.hold()?;
        let dir = self.dir.join(BUILDING);
        self.place.remove(&dir)?;
        self.place.with(&dir, |dir| create_dir(dir).map_err(io_error("making", dir)))?;
        Ok(dir)
    }

    /// Begins a build, and calls `write` with its directory.
    ///
    /// The path is a located one only if it `stays_in_process`, because a child process cannot use that.
    pub(crate) fn build<T>(&self, stays_in_process: bool, write: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
        let dir = self.begin_build()?;
        if stays_in_process { self.place.with(&dir, write) } else { write(&dir) }
    }

    /// Builds a local snapshot without links.
    pub(crate) fn build_position(&self) -> Result<Written> {
        self.build(true, |dir| write_synced(create(&dir.join(DATA)), dir, local::HEADER))?;
        // It matches no file, so a state machine refuses the list if an earlier version tries to install it.
        Ok(Written::new(SnapshotChecksum::of(b"position"), Wanted::Local))
    }

    /// Seals and keeps the build, outside a running node.
    pub(crate) fn keep_portable(&self, at: LogId, configuration: &Configuration, sum: SnapshotChecksum) -> Result<()> {
        self.keep_sealed(self.seal(at, configuration, Written::new(sum, Wanted::Portable), &mut ())?)
    }

    /// Makes the build durable, along with its record. An error from `pacer` cancels that.
    pub(crate) fn seal(
        &self,
        at: LogId,
        configuration: &Configuration,
        written: Written,
        pacer: &mut dyn Scrubber,
    ) -> Result<Record> {
        if written.checksum.is_zero() {
            return Err(Error::invalid("the state machine returned a snapshot without a checksum"));
        }
        let dir = self.dir.join(BUILDING);
        let mut metadata = SnapshotMetadata::new(at, configuration.membership.clone(), written.checksum, 0);
        metadata.needed_version = Some(self.needed_version()).filter(|version| *version > 1);
        self.place.with(&dir, |dir| {
            let mut record = settle(dir, metadata, written.wanted, pacer)?;
            if record.metadata.is_directory && self.is_state_damaged() && is_mostly_linked(&record.path_in(dir))? {
                return Err(Error::backend("the state is damaged, and the snapshot would share its files"));
            }
            let is_hashed = written.is_hashed && !record.metadata.is_directory;
            record.digest = if is_hashed { written.checksum } else { record.sequence(dir)?.digest(pacer)? };
            files::save_index(dir, configuration.index)?;
            files::save(dir, &record).map(|()| record)
        })
    }

    /// Names the sealed build, so that the log may be purged up to its last entry.
    pub(crate) fn keep_sealed(&self, record: Record) -> Result<()> {
        let at = record.at();
        let renaming = lock(&self.renaming);
        let shelf = lock(&self.shelf);
        if shelf.is_being_read(at) && shelf.kept.iter().any(|kept| kept.at() == at) {
            // That snapshot serves the same purpose.
            drop((shelf, renaming));
            self.abandon_build();
            return Ok(());
        }
        drop(shelf);
        let old = self.keep(&renaming, &self.dir.join(BUILDING), Arc::new(record))?;
        drop(renaming);
        self.remove_old(old);
        if let Err(error) = self.remove_atomically(REPLACED) {
            tracing::warn!(%error, "cannot remove a replaced snapshot; the next start tries again");
        }
        self.remove_remnants(at);
        Ok(())
    }

    /// Notes why a build has failed; `None`: it has succeeded.
    pub(crate) fn note_failure(&self, error: Option<&Error>) {
        if let Some(damage @ Error::Corrupt { .. }) = error {
            self.corrupt_builds().send_modify(|seen| {
                *seen = Some((seen.as_ref().map_or(1, |(count, _)| count + 1), damage.to_string()));
            });
        }
        let why = error.map(Error::to_string);
        let mut shelf = lock(&self.shelf);
        shelf.failure = why;
        shelf.lacked_room_at = error.is_some_and(is_disk_full).then(Instant::now);
    }

    /// Why a build waits for room, if one does.
    pub(crate) fn shortage(&self) -> Option<String> {
        /// A build that is still wanted asks again well within this time.
        const LIFETIME: Duration = Duration::from_secs(10);
        let shelf = lock(&self.shelf);
        shelf.lacked_room_at.filter(|at| at.elapsed() < LIFETIME).and_then(|_| shelf.failure.clone())
    }

    /// Why the current build has stalled, or the last one has failed.
    #[cfg(feature = "server")]
    pub(crate) fn failure(&self) -> Option<String> {
        self.progress.stall().or_else(|| lock(&self.shelf).failure.clone())
    }

    /// Gives up what was being built.
    pub(crate) fn abandon_build(&self) {
        if let Err(error) = self.place.remove(&self.dir.join(BUILDING)) {
            tracing::warn!(%error, "failed to remove an incomplete snapshot; it will remain on disk until the next snapshot is taken");
        }
    }
}

/// Prepares what a state machine has written into `dir` for another one to install. Completes `metadata`, and returns the path.
pub(crate) fn settle_export(dir: &Path, metadata: SnapshotMetadata) -> Result<(SnapshotMetadata, PathBuf)> {
    let record = settle(dir, metadata, Wanted::Portable, &mut ())?;
    let path = record.path_in(dir);
    Ok((record.metadata, path))
}

/// Gives `dir` the layout of a snapshot, and fsyncs its files. The returned record has no digest yet.
fn settle(dir: &Path, metadata: SnapshotMetadata, wanted: Wanted, pacer: &mut dyn Scrubber) -> Result<Record> {
    let mut record = Record::portable(metadata, SnapshotChecksum::default());
    let mut paths = entries(dir).map_err(io_error("listing", dir))?;
    paths.retain(|path| !path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(LOCAL)));
    let data = dir.join(DATA);
    match &paths[..] {
        [] => return Err(Error::invalid(format!("the state machine wrote no snapshot to {}", dir.display()))),
        [file] if !file.is_dir() && (wanted != Wanted::Local || local::is_in(dir)) => {
            fs::rename(file, &data).map_err(io_error("renaming", file))?;
            sync_file(&data)?;
        }
        _ => {
            record.metadata.is_directory = true;
            settle_directory(dir, &paths, wanted, pacer)?;
        }
    }
    record.kind = Kind::of(dir, data.metadata().map_err(io_error("reading", &data))?.len());
    record.metadata.size = record.sequence(dir)?.len();
    Ok(record)
}

fn settle_directory(dir: &Path, paths: &[PathBuf], wanted: Wanted, pacer: &mut dyn Scrubber) -> Result<()> {
    // None of the paths has this name, whereas one may be called `files`.
    let root = dir.join(local::DIRECTORY);
    create_dir(&root).map_err(io_error("creating", &root))?;
    for path in paths {
        fs::rename(path, root.join(path.file_name().unwrap_or_default())).map_err(io_error("moving", path))?;
    }
    let manifest = Manifest::of_directory(&root)?;
    for (name, _) in manifest.files() {
        sync_file(&root.join(name))?;
        pacer.pace(0)?;
    }
    sync_directories(&manifest, &root)?;
    if wanted == Wanted::Local || wanted == Wanted::Cheaper && is_mostly_linked(&root)? {
        return local::write_list(dir).map(drop);
    }
    fs::rename(&root, dir.join(FILES)).map_err(io_error("renaming", &root))?;
    files::save_manifest(dir, &manifest)
}

pub(super) fn is_mostly_linked(root: &Path) -> Result<bool> {
    let manifest = Manifest::of_directory(root)?;
    let is_linked = |name: &str| root.join(name).metadata().is_ok_and(|file| platform::links(&file) > 1);
    let linked_bytes: u64 = manifest.files().filter(|(name, _)| is_linked(name)).map(|(_, len)| len).sum();
    Ok(linked_bytes > manifest.sequence_len() / 2)
}
