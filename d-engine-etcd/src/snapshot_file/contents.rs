//! Streams a database from its spooled records, and appends its hash.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};

use bytes::Bytes;
use d_engine_core::snapshot::ChecksumWriter;

use super::io_at::{CHUNK_LEN, chunks, read_at, write_at};
use super::schema::Revision;
use super::spool::Sorted;
use super::tree_writer::{Frame, Leaf};

pub(super) const HASH_LEN: u64 = 32;

/// The bytes of a snapshot that have not been read yet.
pub(crate) struct Contents {
    /// Pages that are complete. The leaves follow, and then the tail.
    ready: Bytes,
    leaves: std::vec::IntoIter<Leaf>,
    tail: Vec<u8>,
    spool: Sorted,
    unread_bytes: u64,
    hash: Option<ChecksumWriter<io::Sink>>,
}

impl Contents {
    pub(super) fn new(frame: Frame, leaves: Vec<Leaf>, spool: Sorted) -> Self {
        Self {
            ready: frame.head.into(),
            leaves: leaves.into_iter(),
            tail: frame.tail,
            spool,
            unread_bytes: frame.len,
            hash: Some(ChecksumWriter::new(io::sink())),
        }
    }

    pub(crate) fn remaining_bytes(&self) -> u64 {
        self.unread_bytes + self.hash.as_ref().map_or(0, |_| HASH_LEN)
    }

    /// Returns up to `max` bytes of the database. As in etcd, the hash is a final chunk of its own.
    pub(crate) fn next_chunk(&mut self, max: usize) -> io::Result<Bytes> {
        if self.ready.is_empty() {
            self.ready = self.next_pages(max)?.into();
        }
        let Some(hash) = self.hash.as_mut().filter(|_| !self.ready.is_empty()) else {
            return Ok(self.hash.take().map(|hash| hash.finish().1.as_ref().to_vec()).unwrap_or_default().into());
        };
        let chunk = self.ready.split_to(max.min(self.ready.len()));
        hash.write_all(&chunk)?;
        self.unread_bytes -= chunk.len() as u64;
        Ok(chunk)
    }

    fn next_pages(&mut self, len: usize) -> io::Result<Vec<u8>> {
        if self.leaves.len() == 0 {
            return Ok(std::mem::take(&mut self.tail));
        }
        let mut pages = Vec::with_capacity(len);
        while pages.len() < len
            && let Some(leaf) = self.leaves.next()
        {
            leaf.encode(&mut pages, 0, |at, body| {
                body.extend(self.spool.key(at));
                self.spool.read(at, body).map(|()| Revision::LEN)
            })?;
        }
        Ok(pages)
    }

    /// Returns the file, rewound and with only the snapshot in it. Until then, the snapshot is stored behind the spool.
    pub(super) fn into_file(mut self) -> io::Result<File> {
        let start = self.spool.end();
        let len = self.remaining_bytes();
        while self.remaining_bytes() > 0 {
            let offset = start + len - self.remaining_bytes();
            let chunk = self.next_chunk(CHUNK_LEN)?;
            write_at(&self.spool.file, offset, &chunk)?;
        }
        let mut file = self.spool.file;
        for (offset, chunk_len) in chunks(len) {
            write_at(&file, offset, &read_at(&file, start + offset, chunk_len)?)?;
        }
        file.set_len(len)?;
        file.rewind()?;
        Ok(file)
    }
}
