//! Takes and installs the snapshots of a running state machine, in either format.

use std::path::Path;
use std::sync::atomic::AtomicBool;

use d_engine_core::snapshot::SnapshotCompression;
use d_engine_core::{Error, LogId, Result, SnapshotChecksum, SnapshotMetadata};

use crate::access::Access;
use crate::apply::records_size::RecordsSize;
use crate::apply::writer::{Loaded, Writer};
use crate::format::layout::Bookkeeping;
use crate::shared::Shared;
use crate::snapshot::{checkpoint, portable};
use crate::store::scan::read_view;
use crate::watch::snapshot_history;

/// Writes a portable snapshot of the current state, which must be that at `last_included`.
pub(crate) fn generate(
    shared: &Shared,
    dir: &Path,
    last_included: LogId,
    compression: SnapshotCompression,
) -> Result<SnapshotChecksum> {
    let checksum = read_view(&*shared.store, |view| {
        let book = Bookkeeping::load(view)?;
        if book.last_applied != last_included {
            return Err(Error::invalid(format!(
                "cannot create a snapshot at entry {last_included}: the last applied entry is {}",
                book.last_applied
            )));
        }
        portable::write(view, &book, dir, compression, &AtomicBool::new(false))
    })?;
    if let Some(history) = shared.watches.for_snapshot() {
        snapshot_history::save(dir, history, last_included);
    }
    Ok(checksum)
}

/// Saves a checkpoint of the store between two chunks.
pub(crate) fn save_checkpoint(shared: &Shared, writer: &Writer, dir: &Path) -> Result<SnapshotChecksum> {
    checkpoint::of(&*shared.store)?;
    // A checkpoint holds no stubs, so that its receiver needs no staging area.
    writer.settle(shared)?;
    let _no_writer = writer.live();
    checkpoint::save(&*shared.store, dir)
}

/// Replaces the state with the snapshot at `path`.
pub(crate) fn install(
    shared: &Shared,
    writer: &Writer,
    metadata: &SnapshotMetadata,
    path: &Path,
    is_durable: bool,
) -> Result<()> {
    // A store may free its old contents first, so only an empty one is given a snapshot that has not been verified yet.
    let is_one_pass = shared.reads.book.now() == Bookkeeping::default();
    let checkpoint = path.parent().filter(|dir| path.ends_with(portable::SNAPSHOT_FILE) && checkpoint::is_in(dir));
    let verified =
        (!is_one_pass && checkpoint.is_none()).then(|| portable::Verified::open(metadata, path)).transpose()?;
    // Publish the snapshot's access settings before its keys become readable.
    let show = |access: &Access| access.show(&shared.access);
    let install = |cluster| match (verified, checkpoint) {
        (Some(verified), _) => {
            show(&verified.access);
            verified.install(&*shared.store, cluster, is_durable)
        }
        (None, Some(dir)) => checkpoint::install(metadata, dir, &*shared.store, cluster, show).map(|book| Loaded {
            book,
            size: RecordsSize::unknown(&book),
            ..Loaded::default()
        }),
        (None, None) => portable::load(metadata, path, &*shared.store, cluster, is_durable, show),
    };
    writer.replace(shared, install, || snapshot_history::load(path))
}
