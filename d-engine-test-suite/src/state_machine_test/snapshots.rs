//! Takes and installs snapshots as a node does.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use d_engine_core::directory::parent_of;
use d_engine_core::{Error, LogId, Membership, SnapshotChecksum, SnapshotMetadata, StateMachine};
use tempfile::TempDir;

use crate::crash::files::{RECEIVED, files_below};
use crate::suite::law::{Violation, Why};

/// Less than strace records of one write.
const WRITE_BYTES_MAX: usize = 1 << 20;

pub(super) struct Snapshot {
    pub(super) metadata: SnapshotMetadata,
    /// The only file, or else the directory.
    pub(super) path: PathBuf,
    pub(super) dir: TempDir,
}

/// The contents of files, by their paths within a snapshot.
pub(super) type Files = BTreeMap<PathBuf, Vec<u8>>;

impl Snapshot {
    /// Describes what a state machine has written into `dir`. Returns `None` if there is nothing to send.
    pub(super) fn of(dir: TempDir, label: LogId, checksum: SnapshotChecksum) -> Result<Option<Self>, Error> {
        let files = sent_files(dir.path())?;
        let mut size = 0;
        for file in &files {
            let found = fs::symlink_metadata(dir.path().join(file))?;
            if !found.is_file() || file.to_str().is_none() {
                return Err(Error::invalid(format!("{} is not a regular file with a UTF-8 name", file.display())));
            }
            size += found.len();
        }
        let path = match &files[..] {
            [] => return Ok(None),
            [file] if file.iter().count() == 1 => dir.path().join(file),
            _ => {
                // A node also counts its list of the files, so a state machine cannot rely on the size.
                size += files.len() as u64;
                dir.path().to_owned()
            }
        };
        Ok(Some(Self { metadata: SnapshotMetadata::new(label, Membership::default(), checksum, size), path, dir }))
    }

    pub(super) fn is_directory(&self) -> bool {
        self.path == self.dir.path()
    }

    /// Reads the files that are sent to other nodes.
    pub(super) fn read(&self) -> Result<Files, Error> {
        let read = |file: PathBuf| Ok((file.clone(), fs::read(self.dir.path().join(file))?));
        sent_files(self.dir.path())?.into_iter().map(read).collect()
    }

    /// Returns this snapshot as a peer has it after receiving `files`. The original may share its files with a live database.
    pub(super) fn received(&self, files: &Files) -> Result<Self, Error> {
        let dir = TempDir::with_prefix(RECEIVED)?;
        for (name, bytes) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(parent_of(&path))?;
            let mut file = File::create(path)?;
            bytes.chunks(WRITE_BYTES_MAX).try_for_each(|part| file.write_all(part))?;
        }
        let mut path = dir.path().to_owned();
        path.extend(self.path.file_name().filter(|_| !self.is_directory()));
        Ok(Self { metadata: self.metadata.clone(), path, dir })
    }
}

/// A snapshot of the present state; `None` if the machine makes none.
pub(super) async fn take(why: Why, machine: &dyn StateMachine) -> Result<Option<Snapshot>, Violation> {
    let dir = temporary(why)?;
    let label = machine.last_applied();
    match machine.generate_snapshot_data(dir.path().to_path_buf(), label).await {
        Err(Error::Unsupported { .. }) => Ok(None),
        result => {
            let checksum = why.ok("calling generate_snapshot_data() with the last applied log id", result)?;
            collect(why, dir, label, checksum).map(Some)
        }
    }
}

pub(super) fn collect(why: Why, dir: TempDir, label: LogId, checksum: SnapshotChecksum) -> Result<Snapshot, Violation> {
    why.holds("the checksum of a snapshot is not zero", !checksum.is_zero(), "the checksum is zero")?;
    let snapshot = why.ok("listing the snapshot's directory", Snapshot::of(dir, label, checksum))?;
    snapshot
        .ok_or_else(|| why.violation("a snapshot has a file whose name does not start with `local-`", "no such file"))
}

pub(super) async fn install(why: Why, machine: &dyn StateMachine, snapshot: &Snapshot) -> Result<(), Violation> {
    let installed = machine.apply_snapshot_from_file(&snapshot.metadata, snapshot.path.clone()).await;
    why.ok("apply_snapshot_from_file()", installed)
}

pub(super) fn temporary(why: Why) -> Result<TempDir, Violation> {
    why.ok("creating a temporary directory", TempDir::new().map_err(Error::from))
}

fn sent_files(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let files = files_below(dir)?;
    let names = files.iter().filter_map(|file| file.strip_prefix(dir).ok());
    Ok(names.filter(|name| !name.as_os_str().as_encoded_bytes().starts_with(b"local-")).map(Path::to_owned).collect())
}
