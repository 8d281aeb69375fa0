//! A file writer that stops before the disk is completely full.
//!
//! The size of a snapshot is not known in advance. One that does not fit must not make another store's write fail halfway, because
//! some stores then have to be reopened.

use std::fs::File;
use std::io::{self, Write};

use d_engine_core::snapshot::SyncData;

/// The free space is checked at this interval.
const STEP_BYTES: usize = 1 << 20;
/// The space that stays free, unless the disk is small.
#[cfg(unix)]
const SPARED_BYTES_MAX: u64 = 8 << 20;

pub(crate) struct Sparing {
    file: File,
    unchecked: usize,
}

impl Sparing {
    pub(crate) fn new(file: File) -> Self {
        Self { file, unchecked: 0 }
    }

    pub(crate) fn into_inner(self) -> File {
        self.file
    }

    #[cfg(unix)]
    fn check_room(&self, bytes: usize) -> io::Result<()> {
        let Some(space) = crate::store::space::Space::around(&self.file) else { return Ok(()) };
        let has_room = space.free >= bytes as u64 + (space.total / 32).min(SPARED_BYTES_MAX);
        if has_room { Ok(()) } else { Err(rustix::io::Errno::NOSPC.into()) }
    }
}

impl Write for Sparing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unchecked += bytes.len();
        if self.unchecked >= STEP_BYTES {
            #[cfg(unix)]
            self.check_room(bytes.len())?;
            self.unchecked = 0;
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl SyncData for Sparing {
    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}
