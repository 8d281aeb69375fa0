//! Lifts RocksDB's limits on the number of level 0 files while the disk may have no room for a compaction.
//!
//! At these limits, flushes and writes wait for a compaction, which may fit only after the deletions among those writes.

use std::sync::Mutex;

use d_engine_core::sync::lock;
use d_engine_core::{BackendOptions, Result};
use rocksdb::DB;

use crate::error::Failures;
use crate::live_options;
use crate::options::LEVEL0_FILES;
use crate::tuning::{COMPACTION_TRIGGER, SLOWDOWN_TRIGGER, STOP_TRIGGER};

/// The numbers of level 0 files at which RocksDB delays writes, and stops them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StallLimits {
    slowdown: u64,
    stop: u64,
}

impl StallLimits {
    /// RocksDB's own defaults.
    const DEFAULT: Self = Self { slowdown: 20, stop: 36 };
    const LIFTED: Self = Self { slowdown: 1 << 20, stop: 1 << 21 };

    /// The limits that a database is opened with. RocksDB raises each trigger to the previous one.
    pub(crate) fn of(given: &BackendOptions) -> Self {
        let number = |name: &str| given.get(name).and_then(|text| text.trim().parse::<u64>().ok());
        let compaction = number(COMPACTION_TRIGGER).unwrap_or(LEVEL0_FILES as u64);
        let slowdown = number(SLOWDOWN_TRIGGER).unwrap_or(Self::DEFAULT.slowdown).max(compaction);
        Self { slowdown, stop: number(STOP_TRIGGER).unwrap_or(Self::DEFAULT.stop).max(slowdown) }
    }

    /// Whether the next flush could wait. It counts its own file, and another flush may be in progress.
    pub(crate) fn are_near(self, files: u64) -> bool {
        files + 2 >= self.slowdown
    }

    /// Whether more files should be avoided. A scan or a compaction opens all of level 0 at once.
    pub(crate) fn are_far_exceeded(self, files: u64) -> bool {
        files >= 2 * self.stop
    }
}

/// Whether the limits of one database are lifted.
#[derive(Default)]
pub(crate) struct Stalls {
    are_lifted: Mutex<bool>,
}

impl Stalls {
    pub(crate) fn are_lifted(&self) -> bool {
        *lock(&self.are_lifted)
    }

    /// Lifts the limits, or restores them to `usual`.
    pub(crate) fn set_lifted(&self, db: &DB, failures: &Failures, usual: StallLimits, must_lift: bool) -> Result<()> {
        let mut are_lifted = lock(&self.are_lifted);
        if *are_lifted == must_lift {
            return Ok(());
        }
        let limits = if must_lift { StallLimits::LIFTED } else { usual };
        let slowdown = limits.slowdown.to_string();
        let stop = limits.stop.to_string();
        live_options::change(db, failures, &[(SLOWDOWN_TRIGGER, &slowdown), (STOP_TRIGGER, &stop)])?;
        *are_lifted = must_lift;
        Ok(())
    }
}
