//! Reads a finished database and appends its hash, in one pass.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::ops::Range;

use d_engine_core::snapshot::ChecksumWriter;

use super::io_at::{CHUNK_LEN, read_at, write_at};

pub(super) const HASH_LEN: u64 = 32;

/// The bytes of a snapshot that have not been read yet.
pub(crate) struct Contents {
    file: File,
    unread: Range<u64>,
    hash: Option<ChecksumWriter<io::Sink>>,
}

impl Contents {
    pub(super) fn new(file: File, database: Range<u64>) -> Self {
        Self { file, unread: database, hash: Some(ChecksumWriter::new(io::sink())) }
    }

    pub(crate) fn remaining_bytes(&self) -> u64 {
        self.unread.end - self.unread.start + self.hash.as_ref().map_or(0, |_| HASH_LEN)
    }

    /// Returns up to `max` bytes of the database. As in etcd, the hash is a final chunk of its own.
    pub(crate) fn next_chunk(&mut self, max: u64) -> io::Result<Vec<u8>> {
        let Some(hash) = self.hash.as_mut().filter(|_| !self.unread.is_empty()) else {
            return Ok(self.hash.take().map(|hash| hash.finish().1.as_ref().to_vec()).unwrap_or_default());
        };
        let len = max.min(self.unread.end - self.unread.start);
        let chunk = read_at(&self.file, self.unread.start, len as usize)?;
        hash.write_all(&chunk)?;
        self.unread.start += len;
        Ok(chunk)
    }

    /// Returns the file, rewound and with only the snapshot in it.
    pub(super) fn move_to_front(mut self) -> io::Result<File> {
        let mut len = 0;
        while self.remaining_bytes() > 0 {
            let chunk = self.next_chunk(CHUNK_LEN as u64)?;
            write_at(&self.file, len, &chunk)?;
            len += chunk.len() as u64;
        }
        self.file.set_len(len)?;
        self.file.rewind()?;
        Ok(self.file)
    }
}
