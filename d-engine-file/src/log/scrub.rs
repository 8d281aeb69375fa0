//! Finds damage in the segments of an open log, and moves the entries out of damaged segments.
//!
//! A purge alone does not always get rid of a damaged segment: it may also hold later entries, and the active segment is read in full at
//! the next start. So once few entries are left and all are readable, from disk or from memory, they are appended again as one atomic
//! replacement. That leaves the older segments without live entries.

use std::io::ErrorKind;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_core::{Error, Result, Scrubber, Severity};

use super::replay::read_header;
use super::wal::WalDir;
use super::{FileLogStore, Writer};
use crate::format::batch::{self, Batch, Change, Flaw};
use crate::format::segment::{FIRST_BATCH, Seed, page_up};
use crate::vfs::VfsFile;

const READ_BYTES: u64 = 1 << 20;
/// The maximum size of the entries that are rewritten. Other writes wait meanwhile.
const REWRITE_BYTES_MAX: usize = 16 << 20;

impl FileLogStore {
    pub(super) fn scrub_files(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        self.files.scrub_state(scrubber)?;
        let sequences: Vec<u64> = self.index().segments().map(|segment| segment.sequence).collect();
        for sequence in sequences {
            let checked = match self.check_segment(sequence, scrubber) {
                Err(Error::Corrupt { .. }) => scrubber.pause().and_then(|()| self.check_segment(sequence, scrubber)),
                checked => checked,
            };
            let place = match checked {
                Err(Error::Corrupt { place, .. }) => place,
                checked => {
                    checked?;
                    continue;
                }
            };
            let mut writer = self.lock_writer()?;
            // A segment that was purged meanwhile no longer matters.
            let Some(indexes) = self.index_mut().mark_damaged(sequence) else { continue };
            let damage = Error::Corrupt { place, indexes: Some(indexes).filter(|indexes| !indexes.is_empty()) };
            if !self.evacuate(&mut writer)? {
                return Err(damage);
            }
            drop(writer);
            scrubber.repaired(damage);
        }
        Ok(())
    }

    fn check_segment(&self, sequence: u64, scrubber: &mut dyn Scrubber) -> Result<()> {
        let Some((file, end)) = self.written_part(sequence) else { return Ok(()) };
        let mut reader = SegmentReader { wal: &self.files.wal, sequence, file, end, start: 0, bytes: Bytes::new() };
        reader.check(self.files.uuid(), scrubber)
    }

    /// Returns a segment's file and the offset up to which its bytes never change again, or `None` if the segment was purged.
    fn written_part(&self, sequence: u64) -> Option<(Arc<dyn VfsFile>, u64)> {
        let (writer, index) = (lock(&self.writer), self.index());
        let segment = index.segments().find(|segment| segment.sequence == sequence)?;
        let end = if writer.active.sequence == sequence { writer.active.end } else { segment.end };
        Some((Arc::clone(&segment.file), end))
    }

    /// Sets the damaged segments aside if their entries can be moved. Returns whether the log is free of known damage.
    pub(super) fn evacuate(&self, writer: &mut Writer) -> Result<bool> {
        let newest = self.index().segments().filter(|segment| segment.is_damaged).map(|it| it.sequence).max();
        let Some(newest) = newest else { return Ok(true) };
        let mut evacuate = || {
            if newest == writer.active.sequence {
                self.rotate(writer, 0)?;
            }
            let (purged, last) = {
                let index = self.index();
                (index.purged(), index.last_index())
            };
            let entries = match self.read(purged.index + 1..=last, REWRITE_BYTES_MAX) {
                Ok(entries) if entries.len() as u64 == last - purged.index => entries,
                _ => return Ok(false),
            };
            if !entries.is_empty() {
                self.append(writer, Change { truncate_from: Some(purged.index + 1), entries })?;
            }
            self.purge_front(writer, purged).map(|()| true)
        };
        evacuate().or_else(|error: Error| if error.severity() == Severity::Retryable { Ok(false) } else { Err(error) })
    }
}

/// Reads a segment from the disk, one window at a time.
struct SegmentReader<'a> {
    wal: &'a WalDir,
    sequence: u64,
    file: Arc<dyn VfsFile>,
    end: u64,
    /// The offset of `bytes` in the file.
    start: u64,
    bytes: Bytes,
}

impl SegmentReader<'_> {
    fn check(&mut self, uuid: u128, scrubber: &mut dyn Scrubber) -> Result<()> {
        if self.file.is_removed().unwrap_or(false) {
            return Err(self.corrupt(0, "the file was deleted"));
        }
        self.file.forget(0, self.end);
        let seed = match read_header(self.wal, Some(uuid), self.sequence, self.file.as_ref()) {
            Ok(header) => header.seed(),
            Err(Error::Io { source, .. }) => return Err(self.unreadable(0, source)),
            Err(Error::Corrupt { place, .. }) => return Err(Error::corrupt(d_engine_core::Remedy::strip(&place))),
            Err(error) => return Err(error),
        };
        let mut at = FIRST_BATCH;
        while at < self.end {
            // After an fsync, the next batch starts on a new page.
            let batch = match self.batch(at, &seed, scrubber)? {
                None => self.batch(page_up(at), &seed, scrubber)?,
                found => found,
            };
            let batch = batch.filter(|batch| batch.header.place.previous_end == at);
            at = batch.ok_or_else(|| self.corrupt(at, "invalid or missing batch header"))?.end;
        }
        Ok(())
    }

    /// Verifies the batch at `offset`. Returns `None` if there is no valid header.
    fn batch(&mut self, offset: u64, seed: &Seed, scrubber: &mut dyn Scrubber) -> Result<Option<Batch>> {
        let bytes = self.window(offset, batch::HEADER_LEN as u64, scrubber)?;
        let Some(header) = batch::header_in(&bytes, offset, seed) else { return Ok(None) };
        match batch::read_from(&self.window(offset, header.length, scrubber)?, offset, seed) {
            Ok(batch) => Ok(Some(batch)),
            Err(Flaw::Bad(why)) => Err(self.corrupt(offset, &why)),
            Err(Flaw::Unsupported(what)) => Err(Error::unsupported(what)),
        }
    }

    /// Returns the bytes from `offset` on: at least `len` of them, unless the segment ends earlier.
    fn window(&mut self, offset: u64, len: u64, scrubber: &mut dyn Scrubber) -> Result<Bytes> {
        if offset >= self.end {
            return Ok(Bytes::new());
        }
        if offset < self.start || self.end.min(offset + len) > self.start + self.bytes.len() as u64 {
            let mut bytes = vec![0; len.max(READ_BYTES).min(self.end - offset) as usize];
            self.file.read_exact_at(&mut bytes, offset).map_err(|error| self.unreadable(offset, error))?;
            scrubber.pace(bytes.len())?;
            (self.start, self.bytes) = (offset, bytes.into());
        }
        Ok(self.bytes.slice((offset - self.start) as usize..))
    }

    fn unreadable(&self, offset: u64, error: std::io::Error) -> Error {
        match error.kind() {
            ErrorKind::OutOfMemory => Error::refused(format!("reading {}", self.wal.path().display()), error),
            _ => self.corrupt(offset, &format!("the read failed: {error}")),
        }
    }

    fn corrupt(&self, offset: u64, why: &str) -> Error {
        Error::corrupt(format!("{} offset {offset}: {why}", self.wal.segment_path(self.sequence).display()))
    }
}
