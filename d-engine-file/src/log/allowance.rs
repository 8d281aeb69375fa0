//! Limits the space that the log allocates in advance, so that it follows the free space.

use crate::format::segment::page_up;
use crate::log::wal::{Prepared, WalDir};

/// A new segment takes at most this part of the free space. Several nodes may share the disk, and each holds two even when empty.
const FREE_PARTS: u64 = 64;
/// A segment of this length is always allowed.
const LENGTH_MIN: u64 = 1 << 20;
/// With less free space, purged segments are removed instead of recycled. A node rejects writes not far below it.
const SPARES_FREE_BYTES_MIN: u64 = 512 << 20;

/// What the free space allowed at one moment. If the free space is unknown, there is no limit.
#[derive(Debug, Clone, Copy)]
pub(super) struct Allowance {
    free: u64,
}

impl Allowance {
    pub(super) const SMALLEST: Self = Self { free: 0 };

    pub(super) fn of(wal: &WalDir) -> Self {
        Self { free: wal.disk.free_bytes(wal.path()).unwrap_or(u64::MAX) }
    }

    pub(super) fn length_max(self) -> u64 {
        page_up(self.free / FREE_PARTS).max(LENGTH_MIN)
    }

    /// Whether a file must be given back. The slack keeps a slowly filling disk from discarding every file.
    pub(super) fn is_exceeded_by(self, prepared: &Prepared) -> bool {
        prepared.length > 2 * self.length_max()
    }

    pub(super) fn keeps_spare(self, spare: &Prepared) -> bool {
        self.free >= SPARES_FREE_BYTES_MIN && !self.is_exceeded_by(spare)
    }
}
