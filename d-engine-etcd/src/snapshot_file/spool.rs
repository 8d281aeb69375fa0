//! Sorts records by revision through a file, which is written and read in large pieces.
//!
//! The file consists of sorted runs, so a merge reads each run from front to back. Records of one revision keep their order.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};

use d_engine_core::snapshot::Steady;

use super::io_at::read_at;
use super::schema::Revision;
use super::tree_writer::narrow;

const RUN_BYTES: usize = 8 << 20;
/// The size of one read or write.
const PIECE_BYTES: usize = 64 << 10;
/// The memory for the pieces of all runs. Pieces are smaller if there are many runs.
const PIECES_BYTES_MAX: usize = 16 << 20;

#[derive(Debug)]
pub(super) struct Spool {
    file: BufWriter<Steady<File>>,
    records: Vec<Spooled>,
    /// The bytes of the records from `run_start` on, whose offsets refer to this buffer.
    run: Vec<u8>,
    run_start: usize,
    run_ends: Vec<u64>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Spooled {
    revision: i64,
    offset: u64,
    len: u32,
    /// Its number within its revision, once the spool is complete.
    number: u32,
}

/// A complete spool.
pub(super) struct Sorted {
    pub(super) file: File,
    records: Vec<Spooled>,
    run_ends: Vec<u64>,
    /// The latest piece of each run, and its offset.
    pieces: Vec<(u64, Vec<u8>)>,
}

impl Spool {
    pub(super) fn new(file: File) -> Self {
        let file = BufWriter::with_capacity(PIECE_BYTES, Steady::new(file));
        Self { file, records: Vec::new(), run: Vec::new(), run_start: 0, run_ends: Vec::new() }
    }

    pub(super) fn push(&mut self, revision: i64, record: &[u8]) -> io::Result<()> {
        if self.run.len() + record.len() > RUN_BYTES {
            self.end_run()?;
        }
        self.records.push(Spooled { revision, offset: self.run.len() as u64, len: narrow(record.len())?, number: 0 });
        self.run.extend_from_slice(record);
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Sorted> {
        self.end_run()?;
        self.records.sort_unstable();
        for records in self.records.chunk_by_mut(|one, other| one.revision == other.revision) {
            records.iter_mut().zip(0..).for_each(|(record, number)| record.number = number);
        }
        let pieces = vec![(0, Vec::new()); self.run_ends.len()];
        Ok(Sorted {
            file: self.file.into_inner()?.into_inner(),
            records: self.records,
            run_ends: self.run_ends,
            pieces,
        })
    }

    fn end_run(&mut self) -> io::Result<()> {
        let records = &mut self.records[self.run_start..];
        records.sort_unstable();
        for record in &*records {
            self.file.write_all(&self.run[record.offset as usize..][..record.len as usize])?;
        }
        let mut end = self.run_ends.last().copied().unwrap_or(0);
        for record in records {
            record.offset = end;
            end += u64::from(record.len);
        }
        self.run.clear();
        self.run_start = self.records.len();
        self.run_ends.push(end);
        Ok(())
    }
}

impl Sorted {
    /// The offset at which the file's free space begins.
    pub(super) fn end(&self) -> u64 {
        self.run_ends.last().copied().unwrap_or(0)
    }

    pub(super) fn last_revision(&self) -> Option<i64> {
        self.records.last().map(|record| record.revision)
    }

    pub(super) fn lens(&self) -> impl Iterator<Item = usize> {
        self.records.iter().map(|record| record.len as usize)
    }

    /// The key under which etcd stores the record at this position.
    pub(super) fn key(&self, at: usize) -> [u8; Revision::LEN] {
        Revision::encode(self.records[at].revision, self.records[at].number.into())
    }

    /// Appends the record at this position to `out`. The positions must ascend.
    pub(super) fn read(&mut self, at: usize, out: &mut Vec<u8>) -> io::Result<()> {
        let offset = self.records[at].offset;
        let len = self.records[at].len as usize;
        let piece_len = PIECE_BYTES.min(PIECES_BYTES_MAX / self.run_ends.len());
        if len == 0 || len >= piece_len {
            return read_at(&self.file, offset, len).map(|record| out.extend(record));
        }
        let run = self.run_ends.partition_point(|end| *end <= offset);
        let (start, piece) = &mut self.pieces[run];
        if offset + len as u64 > *start + piece.len() as u64 {
            *piece = read_at(&self.file, offset, piece_len.min((self.run_ends[run] - offset) as usize))?;
            *start = offset;
        }
        out.extend_from_slice(&piece[(offset - *start) as usize..][..len]);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_several_runs_come_back_as_after_a_stable_sort() {
        let lens = [1, 300, 5_000, 40_000, PIECE_BYTES + 1];
        let record = |number: usize| ((number * 31 % 101) as i64, vec![number as u8; lens[number % lens.len()]]);
        let mut records = Vec::from_iter((0..1_000).map(record));
        let mut spool = Spool::new(tempfile::tempfile().unwrap());
        records.iter().for_each(|(revision, bytes)| spool.push(*revision, bytes).unwrap());
        let mut sorted = spool.finish().unwrap();
        assert_eq!(sorted.run_ends.len(), 3);
        records.sort_by_key(|(revision, _)| *revision);
        for (at, (revision, bytes)) in records.iter().enumerate() {
            let earlier = records[..at].iter().filter(|(other, _)| other == revision).count();
            assert_eq!(sorted.key(at), Revision::encode(*revision, earlier as i64));
            let mut read = Vec::new();
            sorted.read(at, &mut read).unwrap();
            assert!(read == *bytes);
        }
    }
}
