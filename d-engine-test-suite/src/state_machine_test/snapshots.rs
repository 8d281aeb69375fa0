//! Takes and installs snapshots as a node does.

use std::path::{Path, PathBuf};

use d_engine_core::{Error, LogId, Membership, SnapshotChecksum, SnapshotMetadata, StateMachine};
use tempfile::TempDir;

use crate::suite::law::{Violation, Why};

pub(super) struct Snapshot {
    pub(super) metadata: SnapshotMetadata,
    pub(super) path: PathBuf,
    // Keeps the file.
    _dir: TempDir,
}

/// A snapshot of the present state; `None` if the machine makes none.
pub(super) async fn take(why: Why, machine: &dyn StateMachine) -> Result<Option<Snapshot>, Violation> {
    let dir = why.ok("creating a temporary directory", TempDir::new().map_err(Error::from))?;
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
    let files = why.ok("listing the snapshot's directory", files(dir.path()))?;
    let [path] = &files[..] else {
        return Err(why.violation("a snapshot directory contains exactly one file", format!("{files:?}")));
    };
    let size = why.ok("reading the snapshot's size", std::fs::metadata(path).map_err(Error::from))?.len();
    let metadata = SnapshotMetadata::new(label, Membership::default(), checksum, size);
    Ok(Snapshot { metadata, path: path.clone(), _dir: dir })
}

/// The files that are sent to other nodes.
pub(super) fn files(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut files = std::fs::read_dir(dir)?.collect::<Result<Vec<_>, _>>()?;
    files.retain(|file| !file.file_name().as_encoded_bytes().starts_with(b"local-"));
    Ok(files.iter().map(|file| file.path()).collect())
}

pub(super) async fn install(why: Why, machine: &dyn StateMachine, snapshot: &Snapshot) -> Result<(), Violation> {
    let installed = machine.apply_snapshot_from_file(&snapshot.metadata, snapshot.path.clone()).await;
    why.ok("apply_snapshot_from_file()", installed)
}
