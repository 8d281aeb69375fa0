//! Measures a volume, and defines how much of it stays free. This module is not part of the public API.
//!
//! The last part of a disk is kept for what gets a node out of a shortage: votes, deletes, membership changes and snapshots. It has two
//! parts. The *reserve* is allocated to a file, so that other programs cannot take it. The *headroom* stays free, and absorbs the writes
//! that are in flight when the shortage is noticed. A large job may use the headroom, except for its *floor*.

use std::fs::File;
use std::path::Path;

use crate::platform::{self, OnVolume};
use crate::{Error, Result};

/// A job that writes less than this may use the floor, so that a node whose data was deleted can always replace its files.
pub const LARGE_JOB_BYTES: u64 = 1 << 20;

const HEADROOM_BYTES_MAX: u64 = 256 << 20;
const RESERVE_BYTES_MAX: u64 = 32 << 20;
const FLOOR_BYTES_MAX: u64 = 8 << 20;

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

    /// Returns the free space that a job needs in order to write `bytes`.
    pub fn needed_for(self, bytes: u64) -> u64 {
        bytes.saturating_add(if bytes < LARGE_JOB_BYTES { 0 } else { self.floor() })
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

/// Returns `NoSpace` unless a job can write `bytes` into the directory `dir`.
pub fn check_fits(doing: &str, bytes: u64, dir: &Path) -> Result<()> {
    match Volume::of(dir) {
        Some(volume) if volume.free < volume.needed_for(bytes) => Err(refusal(doing, volume.needed_for(bytes), dir)),
        _ => Ok(()),
    }
}

/// Returns `NoSpace` unless `needed` bytes are free on the volume of `file`, which belongs to the store in `dir`.
pub fn check_free(doing: &str, needed: u64, file: &File, dir: &Path) -> Result<()> {
    match Volume::around(file) {
        Some(volume) if volume.free < needed => Err(refusal(doing, needed, dir)),
        _ => Ok(()),
    }
}

/// Returns the error of work that waits until `needed` bytes are free on the volume of `dir`.
pub fn refusal(doing: &str, needed: u64, dir: &Path) -> Error {
    let mib = needed.div_ceil(1 << 20);
    Error::NoSpace { doing: format!("{doing}, which needs {mib} MiB free on the volume of {}", dir.display()) }
}
