//! Takes checkpoints as snapshots. The store is flushed in the background first, so that applying pauses only for the hard links.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine_core::Error;

use super::{Label, Snapshots, configuration_of};

/// How often the files of the last checkpoint are measured.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);

impl Snapshots {
    pub(super) fn takes_checkpoints(&self) -> bool {
        self.policy.checkpoints && !self.store.is_portable_demanded()
    }

    /// Whether the last snapshot should be replaced by a checkpoint, to free space.
    pub(super) fn is_checkpoint_due(&mut self) -> bool {
        if self.store.is_portable_demanded() {
            self.progress.demanded_at = Instant::now();
        }
        let progress = &self.progress;
        if !self.takes_checkpoints() || self.is_building() || progress.measured_at.elapsed() < MEASURE_INTERVAL {
            return false;
        }
        // After a restart, the state may still be behind the snapshot.
        let may_begin = progress.label.at.index >= progress.last_at && progress.not_before < Some(Instant::now());
        self.progress.measured_at = Instant::now();
        may_begin && self.store.is_checkpoint_due(self.progress.demanded_at.elapsed())
    }

    pub(super) fn flush_on_thread(&mut self) -> Result<(), Error> {
        let machine = Arc::clone(&self.machine);
        self.on_thread(None, move || machine.release_space())
    }

    /// Returns false if the store cannot take a checkpoint.
    pub(super) fn checkpoint(&mut self, label: Label) -> Result<bool, Error> {
        let sum = match self.store.build(true, |dir| self.machine.save_checkpoint(dir)) {
            Err(error @ Error::Unsupported { .. }) => {
                tracing::warn!(node = self.node, %error, "snapshot.checkpoints has no effect; taking ordinary snapshots");
                self.policy.checkpoints = false;
                return Ok(false);
            }
            saved => saved?,
        };
        let store = Arc::clone(&self.store);
        self.on_thread(Some(label.at), move || store.keep_built(label.at, configuration_of(&label)?, sum, None))?;
        Ok(true)
    }
}
