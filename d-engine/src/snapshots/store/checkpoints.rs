//! Snapshots that are [checkpoints](d_engine_kv::checkpoint) of the store. They never leave the node: for a peer or a client, the node
//! takes an ordinary snapshot, which a later checkpoint replaces.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d_engine_kv::checkpoint::{self, Sizes};

use super::SnapshotStore;

/// A checkpoint is replaced once it alone keeps this many bytes alive, and an eighth of its size.
const OBSOLETE_BYTES_MIN: u64 = 16 << 20;
/// How long an ordinary snapshot is kept for further transfers. This is also how long a checkpoint may have files that the store has
/// dropped, and that its scrub therefore no longer reads.
const AGE_MAX: Duration = Duration::from_secs(10 * 60);

impl SnapshotStore {
    /// Until the guard is dropped, all new snapshots are ordinary ones.
    pub(crate) fn demand_portable(&self) -> Arc<()> {
        Arc::clone(&self.portable_demands)
    }

    pub(crate) fn is_portable_demanded(&self) -> bool {
        Arc::strong_count(&self.portable_demands) > 1 || self.is_state_damaged.load(Ordering::Relaxed)
    }

    /// While the state is damaged, no checkpoint is taken, because it would replace a snapshot that may be intact.
    pub(crate) fn note_damaged_state(&self, is_damaged: bool) {
        self.is_state_damaged.store(is_damaged, Ordering::Relaxed);
    }

    /// Whether the newest snapshot is a checkpoint. Blocks.
    pub(crate) fn has_checkpoint(&self) -> bool {
        self.newest().is_some_and(|record| checkpoint::is_in(&self.dir_of(record.at())))
    }

    /// Whether a new checkpoint would free space, even if the state is unchanged. Blocks.
    pub(crate) fn is_checkpoint_due(&self, undemanded_for: Duration) -> bool {
        let Some(dir) = self.newest().map(|record| self.dir_of(record.at())) else { return false };
        if !checkpoint::is_in(&dir) {
            return undemanded_for >= AGE_MAX;
        }
        checkpoint::verify(&dir).is_ok_and(|Sizes { total, obsolete }| {
            obsolete >= OBSOLETE_BYTES_MIN.max(total / 8) || obsolete > 0 && self.age() >= AGE_MAX
        })
    }
}
