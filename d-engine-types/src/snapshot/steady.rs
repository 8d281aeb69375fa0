//! A file writer that syncs at regular intervals, so that its data reaches the disk steadily.

use std::fs::File;
use std::io::{self, Write};

/// Bytes that wait for the disk at most: a sync of more would hold up those of the log, on the same disk, for as long as it
/// takes.
const UNSYNCED_MAX: usize = 2 << 20;

/// An output whose data can be synced to disk.
pub trait SyncData {
    /// Makes all written data durable.
    ///
    /// # Errors
    /// Returns the operating system's error. The written data may be lost in that case.
    fn sync_data(&self) -> io::Result<()>;
}

impl SyncData for File {
    fn sync_data(&self) -> io::Result<()> {
        Self::sync_data(self)
    }
}

/// A writer that syncs its output every 2 MiB, to avoid one long fsync at the end. The caller is responsible for the final sync.
#[derive(Debug)]
pub struct Steady<W> {
    output: W,
    unsynced: usize,
}

impl<W> Steady<W> {
    /// Wraps `output`, which must have no unsynced data.
    pub fn new(output: W) -> Self {
        Self { output, unsynced: 0 }
    }

    /// Returns the output, which may have up to 2 MiB of unsynced data.
    pub fn into_inner(self) -> W {
        self.output
    }
}

impl<W: Write + SyncData> Write for Steady<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.output.write(bytes)?;
        self.unsynced += written;
        if self.unsynced >= UNSYNCED_MAX {
            self.output.sync_data()?;
            self.unsynced = 0;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}
