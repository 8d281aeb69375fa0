//! Decides when a disk is too full for more data.
//!
//! The last part of a disk is kept for what gets a node out of a shortage: votes, deletes, membership changes and snapshots. It has two
//! parts. The *reserve* is allocated to a file, so that other programs cannot take it. The *headroom* stays free, and absorbs the writes
//! that are in flight when the shortage is noticed.

use std::path::Path;

const HEADROOM_BYTES_MAX: u64 = 256 << 20;
const RESERVE_BYTES_MAX: u64 = 32 << 20;

/// A file system's size and free space, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Volume {
    pub(crate) total: u64,
    pub(crate) free: u64,
}

impl Volume {
    /// Returns `None` if the file system of `path` does not report its size. This may block.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let [total, free] = crate::util::os::disk_space(path).filter(|[total, _]| *total > 0)?;
        Some(Self { total, free })
    }
}

/// The space that a node keeps on a volume.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Margins {
    pub(crate) headroom: u64,
    pub(crate) reserve: u64,
}

impl Margins {
    /// A store that keeps its data on disk needs more: redb and RocksDB refuse to write into their last 32 and 40 MiB.
    pub(crate) fn on(volume: Volume, is_data_on_disk: bool) -> Self {
        let factor = if is_data_on_disk { 2 } else { 1 };
        let share = volume.total / 8 * factor;
        Self { headroom: share.min(HEADROOM_BYTES_MAX), reserve: share.min(RESERVE_BYTES_MAX * factor) }
    }

    /// Judges `available` bytes, which include the reserve. A shortage ends only with some slack, so that it does not come and go.
    pub(crate) fn room(self, available: u64, was_short: bool) -> Room {
        let spare = available.saturating_sub(self.headroom + self.reserve);
        let level = match () {
            () if spare == 0 || was_short && spare < self.headroom / 8 => Level::Short,
            () if spare < self.headroom => Level::Tight,
            () => Level::Ample,
        };
        Room { level, spare, headroom: self.headroom }
    }
}

/// What a node has left.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    pub(crate) level: Level,
    /// The bytes that can be written before the shortage begins.
    pub(crate) spare: u64,
    pub(crate) headroom: u64,
}

impl Default for Room {
    fn default() -> Self {
        Self { level: Level::Ample, spare: u64::MAX, headroom: 0 }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Writes that add data are rejected.
    Short,
    /// The node frees what space it can.
    Tight,
    Ample,
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn margins(total_mib: u64, is_data_on_disk: bool) -> Margins {
        Margins::on(Volume { total: total_mib * MIB, free: 0 }, is_data_on_disk)
    }

    #[test]
    fn the_margins_are_a_share_of_a_small_disk_and_constant_on_a_large_one() {
        let found = [(64, false), (160, true), (100_000, false), (100_000, true)].map(|(total, is_data_on_disk)| {
            let Margins { headroom, reserve } = margins(total, is_data_on_disk);
            (headroom / MIB, reserve / MIB)
        });
        assert_eq!(found, [(8, 8), (40, 40), (256, 32), (256, 64)]);
    }

    #[test]
    fn a_shortage_ends_only_with_some_slack() {
        let level = |mib, was_short| margins(100_000, false).room(mib * MIB, was_short).level;
        assert_eq!(
            [544, 543, 289, 288].map(|mib| level(mib, false)),
            [Level::Ample, Level::Tight, Level::Tight, Level::Short]
        );
        assert_eq!([319, 320].map(|mib| level(mib, true)), [Level::Short, Level::Tight]);
    }
}
