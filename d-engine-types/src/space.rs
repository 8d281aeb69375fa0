//! Measures a volume, and decides whether a write fits on it. This module is not part of the public API.
//!
//! The last part of a disk is kept for what gets a node out of a shortage: votes, deletes, membership changes and snapshots. It has two
//! parts. The *reserve* is allocated to a file, so that other programs cannot take it. The *headroom* stays free, and absorbs the writes
//! that are in flight when the shortage is noticed. A large job may use the headroom, except for its *floor*.
//!
//! A writer states its [`Need`], and [`Volume::needed_for`] adds what that kind of writer must leave free.

use std::fs::File;
use std::path::Path;

use crate::platform::{self, OnVolume};
use crate::{Error, Result};

/// A job that writes less than this may use the floor, so that a node whose data was deleted can always replace its files.
pub const LARGE_JOB_BYTES: u64 = 1 << 20;

const HEADROOM_BYTES_MAX: u64 = 256 << 20;
const RESERVE_BYTES_MAX: u64 = 32 << 20;
const FLOOR_BYTES_MAX: u64 = 8 << 20;
/// A scratch file leaves this multiple of its size to the log, the store and the snapshot.
const SCRATCH_FACTOR: u64 = 8;

/// What a writer is about to write.
#[derive(Debug, Clone, Copy)]
pub enum Need {
    /// The bytes of a store's ordinary write, including what the store keeps free. It may be a deletion, so it may use the floor.
    Write(u64),
    /// The bytes of a snapshot, an archive or a new store. It may use the headroom, because a snapshot ends a shortage.
    Copy(u64),
    /// A copy that a store makes in order to drop deleted data.
    Reclaim {
        /// The size of the copy.
        bytes: u64,
        /// What the store keeps free for its ordinary writes, which continue meanwhile. It counts towards the floor.
        kept_free: u64,
    },
    /// An addition to a file that the node can do without. It frees nothing, so it leaves both margins.
    Scratch {
        /// The size of the addition.
        bytes: u64,
        /// The present size of the file.
        file_bytes: u64,
    },
}

impl Need {
    /// Returns `NoSpace` unless this fits on `volume`, which holds `dir`. Everything fits on a volume of unknown size.
    pub fn check(self, doing: &str, volume: Option<Volume>, dir: &Path) -> Result<()> {
        match volume {
            Some(volume) if volume.free < volume.needed_for(self) => Err(refusal(doing, volume.needed_for(self), dir)),
            _ => Ok(()),
        }
    }
}

/// A file system's size and free space. Measuring it may block.
#[derive(Debug, Clone, Copy, Default)]
pub struct Volume {
    /// The size in bytes.
    pub total: u64,
    /// The bytes that an unprivileged process can still write.
    pub free: u64,
}

impl Volume {
    /// Measures the file system of `path`. Returns `None` if its size is unknown, which never counts as full.
    pub fn of(path: &Path) -> Option<Self> {
        Self::measure(OnVolume::Path(path))
    }

    /// Like [`of`](Self::of), for an open file or directory.
    pub fn around(file: &File) -> Option<Self> {
        Self::measure(OnVolume::File(file))
    }

    /// Like [`of`](Self::of), but a file system that reports no size has a total of 0.
    pub fn as_reported(path: &Path) -> Option<Self> {
        platform::volume_bytes(OnVolume::Path(path)).map(|[total, free]| Self { total, free })
    }

    fn measure(place: OnVolume<'_>) -> Option<Self> {
        let [total, free] = platform::volume_bytes(place)?;
        (total > 0).then_some(Self { total, free })
    }

    /// Returns the free space that `need` requires: what it writes, and what it must leave.
    pub fn needed_for(self, need: Need) -> u64 {
        let floor = |bytes: u64| if bytes < LARGE_JOB_BYTES { 0 } else { self.floor() };
        match need {
            Need::Write(bytes) => bytes,
            Need::Copy(bytes) => bytes.saturating_add(floor(bytes)),
            Need::Reclaim { bytes, kept_free } => bytes.saturating_add(floor(bytes).max(kept_free)),
            Need::Scratch { bytes, file_bytes } => {
                let Margins { headroom, reserve } = Margins::on(self, true);
                bytes.saturating_add(headroom + reserve).saturating_add(file_bytes.saturating_mul(SCRATCH_FACTOR))
            }
        }
    }

    /// Returns the space that a large job leaves free, so that no other write fails halfway.
    pub fn floor(self) -> u64 {
        (self.total / 32).min(FLOOR_BYTES_MAX)
    }
}

/// The space that a node keeps on a volume.
#[derive(Debug, Clone, Copy)]
pub struct Margins {
    /// The bytes that stay free.
    pub headroom: u64,
    /// The bytes that are allocated to a file.
    pub reserve: u64,
}

impl Margins {
    /// A store that keeps its data on disk needs more, because it refuses to write into the last part of the volume.
    pub fn on(volume: Volume, is_data_on_disk: bool) -> Self {
        let factor = if is_data_on_disk { 2 } else { 1 };
        let share = volume.total / 8 * factor;
        Self { headroom: share.min(HEADROOM_BYTES_MAX), reserve: share.min(RESERVE_BYTES_MAX * factor) }
    }

    /// Returns what is left of `available` bytes beyond both margins.
    pub fn spare(self, available: u64) -> u64 {
        available.saturating_sub(self.headroom + self.reserve)
    }
}

/// Returns `NoSpace` if replacing a copy of the state in `dir`, which only speeds up the next start, would use the margins.
pub fn check_optional_copy(new_bytes: u64, old_bytes: u64, dir: &Path) -> Result<()> {
    let bytes = new_bytes.saturating_sub(old_bytes);
    if bytes < LARGE_JOB_BYTES {
        return Ok(());
    }
    Need::Scratch { bytes, file_bytes: 0 }.check("saving the key-value store", Volume::of(dir), dir)
}

/// Returns the error of work that waits until `needed` bytes are free on the volume of `dir`.
pub fn refusal(doing: &str, needed: u64, dir: &Path) -> Error {
    let mib = needed.div_ceil(1 << 20);
    Error::NoSpace { doing: format!("{doing}, which needs {mib} MiB free on the volume of {}", dir.display()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn every_need_fits_in_the_space_that_its_refusal_names() {
        let bytes = 10 * MIB;
        for (need, mib) in [
            (Need::Write(bytes), 10),
            (Need::Copy(bytes), 18),
            (Need::Reclaim { bytes, kept_free: 4 * MIB }, 18),
            (Need::Reclaim { bytes, kept_free: 32 * MIB }, 42),
            (Need::Reclaim { bytes: 0, kept_free: 4 * MIB }, 4),
            (Need::Scratch { bytes, file_bytes: 0 }, 330),
            (Need::Scratch { bytes, file_bytes: bytes }, 410),
        ] {
            let check = |free| need.check("copying", Some(Volume { total: 1 << 40, free }), Path::new("kv"));
            let why = check(mib * MIB - 1).unwrap_err().to_string();
            assert!(why.contains(&format!("needs {mib} MiB free on the volume of kv")), "{need:?}: {why}");
            check(mib * MIB).unwrap();
            need.check("copying", None, Path::new("kv")).unwrap();
        }
    }
}
