//! Receives a snapshot: writes it chunk by chunk, verifies all of it, and only then marks it for installation.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;

use d_engine_core::snapshot::{ChecksumWriter, Steady};
use d_engine_core::{Error, Result};

use super::files::{self, DATA, FILES, Record};
use super::place::Place;
use crate::snapshots::sequence::{Unpacker, reopen};
use crate::util::fs::{create, create_dir, io_error};

/// What has arrived of one snapshot. It stays when its sender goes, so that the next one may go on.
pub(super) struct Receiving {
    dir: PathBuf,
    pub(super) output: Output,
    pub(super) record: Record,
    pub(super) written: u64,
    /// Of everything that is written.
    sum: ChecksumWriter<io::Sink>,
    /// Names the sender that may write: an older one, whose connection is slow to break, may not.
    pub(super) turn: u64,
}

pub(super) enum Output {
    File(Steady<File>),
    Directory(Unpacker),
}

impl Receiving {
    pub(super) fn begin(place: &Place, dir: PathBuf, record: Record, turn: u64) -> Result<Self> {
        let output = place.with(&dir, |dir| {
            files::remove(dir)?;
            create_dir(dir).map_err(io_error("making", dir))?;
            // Tells a later run which snapshot the files belong to.
            files::save(dir, &record)?;
            let path = record.path_in(dir);
            if record.metadata.is_directory {
                create_dir(&path).map_err(io_error("creating", &path))?;
                return Ok(Output::Directory(Unpacker::new(record.metadata.size)));
            }
            create(&path).map(Steady::new).map(Output::File).map_err(io_error("creating", &path))
        })?;
        let sum = ChecksumWriter::new(io::sink());
        Ok(Self { dir, output, record, written: 0, sum, turn })
    }

    /// Continues after the bytes that an earlier run has left. They are hashed as they are now, so what a crash has garbled is noticed.
    pub(super) fn resume(place: &Place, dir: PathBuf, record: Record, turn: u64) -> Result<Self> {
        let size = record.metadata.size;
        let mut sum = ChecksumWriter::new(io::sink());
        let (output, written) = place.with(&dir, |dir| {
            let path = dir.join(DATA);
            if record.metadata.is_directory {
                let manifest = fs::read(&path).map_err(io_error("reading", &path))?;
                let (unpacker, written) = Unpacker::resume(size, &manifest, &dir.join(FILES), &mut sum)?;
                return Ok((Output::Directory(unpacker), written));
            }
            reopen(&path, size, &mut sum).map(|(file, written)| (Output::File(file), written))
        })?;
        Ok(Self { dir, output, record, written, sum, turn })
    }

    /// Appends a chunk, which must begin where the last one ended.
    pub(super) fn write(&mut self, place: &Place, turn: u64, offset: u64, chunk: &[u8]) -> Result<()> {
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
        match &mut self.output {
            Output::File(file) => file.write_all(chunk).map_err(io_error("writing", &self.dir))?,
            Output::Directory(unpacker) => place.with(&self.dir, |dir| {
                let had_manifest = unpacker.manifest().is_some();
                unpacker.write(&dir.join(FILES), chunk)?;
                unpacker.manifest().filter(|_| !had_manifest).map_or(Ok(()), |it| files::save_manifest(dir, it))
            })?,
        }
        self.sum.write_all(chunk)?;
        self.written = end;
        Ok(())
    }

    /// Verifies that every byte has arrived as announced, and makes file and metadata durable.
    pub(super) fn verify(self, place: &Place) -> Result<Record> {
        let Self { dir, output, record, written, sum, .. } = self;
        let (_, digest) = sum.finish();
        let size = match output {
            Output::File(file) => {
                let file = file.into_inner();
                file.sync_all().map_err(io_error("syncing", &dir))?;
                file.metadata().map_err(io_error("reading the metadata of", &dir))?.len()
            }
            Output::Directory(unpacker) if digest == record.digest => place.with(&dir, |dir| {
                files::save_manifest(dir, &unpacker.finish(&dir.join(FILES))?)?;
                Ok(record.sequence(dir)?.len())
            })?,
            Output::Directory(_) => written,
        };
        if (digest, size) != (record.digest, record.metadata.size) {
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
