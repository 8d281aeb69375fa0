//! Reading snapshots.

use std::io::Read;

use bytes::Bytes;

use super::section::{KIND_FOOTER, Section};
use super::sha256::Sha256;
use super::{
    HEADER_LEN, RECORD_HEADER_LEN, SnapshotBlock, SnapshotFooter, SnapshotHeader, decode_trailer, read_array,
    read_up_to,
};
use crate::codec::Reader;
use crate::{Error, Result};

/// An iterator over the records of a snapshot. It keeps one block in memory.
///
/// Each block is verified before its first record is returned. The footer, the digest and the end of the input are verified after
/// the last record. The records are therefore known to be valid only when the iterator finishes without an error, and anything
/// built from them must not take effect before then. Iteration stops after the first error.
pub struct SnapshotReader<R> {
    input: R,
    header: SnapshotHeader,
    position: u64,
    body: Bytes,
    body_records: u32,
    last_key: Bytes,
    digest: Option<Sha256>,
    seen: SnapshotFooter,
    state: ReaderState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReaderState {
    Reading,
    Complete,
    Failed,
}

impl<R: Read> SnapshotReader<R> {
    /// Reads and verifies the header. The input is read in large pieces, so it does not need to be buffered.
    ///
    /// # Errors
    /// Returns `Corrupt` for an invalid header, `Unsupported` for a newer version, and `Io` if reading fails.
    pub fn new(mut input: R) -> Result<Self> {
        let header = SnapshotHeader::decode(&read_array(&mut input, 0)?)?;
        Ok(Self {
            input,
            header,
            position: HEADER_LEN as u64,
            body: Bytes::new(),
            body_records: 0,
            last_key: Bytes::new(),
            digest: Some(Sha256::new()),
            seen: SnapshotFooter::default(),
            state: ReaderState::Reading,
        })
    }

    /// Accepts the footer's digest without computing it, for a caller that hashes the whole file. Every CRC is still verified.
    #[doc(hidden)]
    #[must_use]
    pub fn without_digest(mut self) -> Self {
        self.digest = None;
        self
    }

    /// Returns the header, which identifies the state in the snapshot.
    pub fn header(&self) -> SnapshotHeader {
        self.header
    }

    /// Returns the verified footer, or `None` if iteration is unfinished or has failed.
    pub fn footer(&self) -> Option<&SnapshotFooter> {
        (self.state == ReaderState::Complete).then_some(&self.seen)
    }

    /// Returns the next record, or `None` once everything has been read and verified. The key and value share the memory of their
    /// block, so copy them if you keep them for long.
    ///
    /// # Errors
    /// Returns `Corrupt` for corrupt, unsorted or truncated input, `Unsupported` for a newer version, and `Io` if reading fails.
    pub fn next_record(&mut self) -> Result<Option<(Bytes, Bytes)>> {
        if self.state != ReaderState::Reading {
            return Ok(None);
        }
        let next = self.advance();
        match &next {
            Ok(Some(_)) => {}
            Ok(None) => self.state = ReaderState::Complete,
            Err(_) => self.state = ReaderState::Failed,
        }
        next
    }

    fn advance(&mut self) -> Result<Option<(Bytes, Bytes)>> {
        if self.body_records == 0 {
            if !self.body.is_empty() {
                let left = self.body.len();
                return Err(
                    self.corrupt(format!("{left} unexpected bytes follow the last record of the previous block"))
                );
            }
            let section = Section::read(&mut self.input, self.position)?;
            if section.kind == KIND_FOOTER {
                return self.finish(&section).map(|()| None);
            }
            self.begin_block(section)?;
        }
        let record = self.take_record()?;
        if self.seen.records > 0 && record.0 <= self.last_key {
            return Err(self.corrupt(format!("record {} is out of order", self.seen.records)));
        }
        self.last_key = record.0.clone();
        self.body_records -= 1;
        self.seen.records += 1;
        Ok(Some(record))
    }

    fn begin_block(&mut self, section: Section) -> Result<()> {
        if section.records == 0 {
            return Err(self.corrupt("the block has no records"));
        }
        if let Some(digest) = &mut self.digest {
            digest.update(&section.body);
        }
        self.seen.bytes += section.body.len() as u64;
        self.seen.blocks.push(SnapshotBlock {
            offset: self.position,
            len: section.len(),
            records: section.records,
            checksum: section.checksum,
        });
        self.position += u64::from(section.len());
        self.body = section.body;
        self.body_records = section.records;
        Ok(())
    }

    fn take_record(&mut self) -> Result<(Bytes, Bytes)> {
        let mut reader = Reader::new(&self.body, "snapshot record");
        let (key_len, value_len) = (reader.u32()? as usize, reader.u32()? as usize);
        reader.take(key_len)?;
        reader.take(value_len)?;
        let mut record = self.body.split_to(RECORD_HEADER_LEN + key_len + value_len);
        let key = record.slice(RECORD_HEADER_LEN..RECORD_HEADER_LEN + key_len);
        Ok((key, record.split_off(RECORD_HEADER_LEN + key_len)))
    }

    /// Compares the footer with what was read, and checks that the input ends where the snapshot does.
    fn finish(&mut self, section: &Section) -> Result<()> {
        let footer = SnapshotFooter::decode(&section.body)?;
        self.seen.digest = self.digest.take().map_or(footer.digest, Sha256::finish);
        if footer != self.seen {
            return Err(self.corrupt("the footer does not match the blocks"));
        }
        let trailer_at = self.position + u64::from(section.len());
        if decode_trailer(&read_array(&mut self.input, trailer_at)?, trailer_at)? != self.position {
            return Err(self.corrupt("the trailer does not point to this footer"));
        }
        let mut extra = [0; 1];
        match read_up_to(&mut self.input, &mut extra)? {
            0 => Ok(()),
            _ => Err(self.corrupt("unexpected bytes follow the trailer")),
        }
    }

    fn corrupt(&self, what: impl std::fmt::Display) -> Error {
        Error::corrupt(format!("snapshot, byte {}: {what}", self.position))
    }
}

impl<R: Read> Iterator for SnapshotReader<R> {
    type Item = Result<(Bytes, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_record().transpose()
    }
}

impl<R> std::fmt::Debug for SnapshotReader<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SnapshotReader({:?}, byte {}, {:?})", self.header, self.position, self.state)
    }
}
