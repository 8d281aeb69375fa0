//! Alternates between the two kinds of snapshot. A node that takes local snapshots builds a portable one only on demand, and replaces
//! it with a local one afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use d_engine_core::snapshot::local::{Sizes, measure};
use tokio::sync::watch;

use super::SnapshotStore;
use super::check::shares_files;
use super::files::Kind;
use crate::util::sync::lock;

/// Links are replaced once they alone keep this many bytes alive, and an eighth of their size.
const OBSOLETE_BYTES_MIN: u64 = 16 << 20;
/// How long links may keep files that the store has dropped, and that its scrub therefore no longer reads.
const OBSOLETE_AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// How long a portable snapshot is kept for further peers and clients.
const REUSE_PERIOD: Duration = Duration::from_secs(30);
/// How long it is kept for an interrupted transfer.
pub(crate) const RESUME_PERIOD: Duration = Duration::from_secs(10 * 60);

/// The reasons to have a portable snapshot.
#[derive(Default)]
pub(super) struct Demand {
    guards: Arc<()>,
    is_state_damaged: AtomicBool,
    corrupt_builds: watch::Sender<Option<(u64, String)>>,
    unfinished_transfers: Arc<()>,
    keeps_no_copy: AtomicBool,
    /// The last applied index when a custom state was last seen to shrink.
    shrunk_at: AtomicU64,
}

impl SnapshotStore {
    /// Until the guard is dropped, all new snapshots are portable.
    pub(crate) fn demand_portable(&self) -> Arc<()> {
        Arc::clone(&self.demand.guards)
    }

    pub(crate) fn is_portable_demanded(&self) -> bool {
        Arc::strong_count(&self.demand.guards) > 1 || self.is_state_damaged()
    }

    /// While the state is damaged, no local snapshot is taken, because it would replace a snapshot that may be intact.
    pub(crate) fn note_damaged_state(&self, is_damaged: bool) {
        self.demand.is_state_damaged.store(is_damaged, Ordering::Relaxed);
    }

    /// The number of builds that have failed with `Corrupt`, and the last error. Only a portable snapshot disproves them, because a
    /// local one does not read the state.
    pub(crate) fn corrupt_builds(&self) -> &watch::Sender<Option<(u64, String)>> {
        &self.demand.corrupt_builds
    }

    pub(super) fn is_state_damaged(&self) -> bool {
        self.demand.is_state_damaged.load(Ordering::Relaxed)
    }

    /// Until the guard is dropped, a portable snapshot is kept longer, because a peer has refused it or lacks a part of it.
    pub(crate) fn expect_resumption(&self) -> Arc<()> {
        Arc::clone(&self.demand.unfinished_transfers)
    }

    pub(crate) fn note_shrunk_state(&self, index: u64) {
        self.demand.shrunk_at.store(index, Ordering::Relaxed);
    }

    /// Whether a new snapshot may be much smaller than one that was taken at `index`.
    pub(crate) fn has_shrunk_since(&self, index: u64) -> bool {
        index <= self.demand.shrunk_at.load(Ordering::Relaxed)
    }

    /// Declares that portable snapshots are built only on demand, so that none is kept as a spare.
    pub(crate) fn keep_no_copy(&self) {
        self.demand.keeps_no_copy.store(true, Ordering::Relaxed);
    }

    pub(crate) fn keeps_no_copy(&self) -> bool {
        self.demand.keeps_no_copy.load(Ordering::Relaxed)
    }

    /// Whether the snapshots and the log can rebuild a damaged state. Hard links share the damage. Blocks.
    pub(crate) fn can_rebuild_state(&self) -> bool {
        self.newest().is_none_or(|record| record.is_portable() && !shares_files(&self.dir_of(record.at())))
    }

    /// Whether the newest snapshot should be replaced even if the state is unchanged. Blocks.
    pub(crate) fn is_replacement_due(&self, takes_local: bool, undemanded_for: Duration) -> bool {
        let shelf = lock(&self.shelf);
        let Some((newest, older)) = shelf.kept.split_last() else { return false };
        match newest.kind {
            Kind::Portable => {
                let may_resume = Arc::strong_count(&self.demand.unfinished_transfers) > 1;
                let period = if may_resume { RESUME_PERIOD } else { REUSE_PERIOD };
                takes_local && undemanded_for >= period && !shelf.is_being_read(newest.at())
            }
            // Only a reader has kept the older one.
            Kind::Local { .. } if older.iter().any(|record| !shelf.is_being_read(record.at())) => true,
            Kind::Local { has_links: false } => !takes_local,
            Kind::Local { has_links: true } => {
                let dir = self.dir_of(newest.at());
                drop(shelf);
                measure(&dir).is_ok_and(|Sizes { total, obsolete }| {
                    obsolete >= OBSOLETE_BYTES_MIN.max(total / 8) || obsolete > 0 && self.age() >= OBSOLETE_AGE_MAX
                })
            }
        }
    }
}
