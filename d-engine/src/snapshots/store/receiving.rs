//! Receives a snapshot: writes it chunk by chunk, verifies the whole file, and only then marks it for installation.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;

use d_engine_core::snapshot::{ChecksumWriter, Steady};
use d_engine_core::{Error, Result};

use super::files::{self, DATA, Record};
use super::place::Place;
use crate::util::fs::{create, create_dir, io_error};

/// What has arrived of one snapshot. It stays when its sender goes, so that the next one may go on; a restart forgets it.
pub(super) struct Receiving {
    dir: PathBuf,
    pub(super) file: Steady<File>,
    pub(super) record: Record,
    pub(super) written: u64,
    /// Of everything that is written.
    sum: ChecksumWriter<io::Sink>,
    /// Names the sender that may write: an older one, whose connection is slow to break, may not.
    pub(super) turn: u64,
}

impl Receiving {
    pub(super) fn begin(place: &Place, dir: PathBuf, record: Record, turn: u64) -> Result<Self> {
        let file = place.with(&dir, |dir| {
            files::remove(dir)?;
            create_dir(dir).map_err(io_error("making", dir))?;
            let path = dir.join(DATA);
            create(&path).map(Steady::new).map_err(io_error("creating", &path))
        })?;
        let sum = ChecksumWriter::new(io::sink());
        Ok(Self { dir, file, record, written: 0, sum, turn })
    }

    /// Appends a chunk, which must begin where the last one ended.
    pub(super) fn write(&mut self, turn: u64, offset: u64, chunk: &[u8]) -> Result<()> {
        if turn != self.turn {
            return Err(Error::invalid("another sender has taken over the transfer of this snapshot"));
        }
        let end = offset.saturating_add(chunk.len() as u64);
        if offset != self.written || end > self.record.metadata.size {
            return Err(Error::invalid(format!(
                "unexpected chunk (bytes {offset} to {end}) for a snapshot of {} bytes; \
                 {} bytes have been received so far",
                self.record.metadata.size, self.written
            )));
        }
        self.file.write_all(chunk).and_then(|()| self.sum.write_all(chunk)).map_err(io_error("writing", &self.dir))?;
        self.written = end;
        Ok(())
    }

    /// Verifies that every byte has arrived as announced, and makes file and metadata durable. Another file is removed.
    pub(super) fn verify(self, place: &Place) -> Result<Record> {
        let Self { dir, file, record, written, sum, .. } = self;
        let file = file.into_inner();
        file.sync_all().map_err(io_error("syncing", &dir))?;
        let size = file.metadata().map_err(io_error("reading the metadata of", &dir))?.len();
        let (_, digest) = sum.finish();
        if (digest, size) != (record.digest, record.metadata.size) {
            place.remove(&dir)?;
            return Err(Error::corrupt(format!(
                "the snapshot received for entry {} is {written} bytes with SHA-256 {digest}, \
                 expected {} bytes with SHA-256 {}",
                record.at(),
                record.metadata.size,
                record.digest
            )));
        }
        place.with(&dir, |dir| files::save(dir, &record))?;
        Ok(record)
    }
}
