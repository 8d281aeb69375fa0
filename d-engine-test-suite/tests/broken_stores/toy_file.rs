//! An append-only file of records, each with a length, checksum and payload, which rolls over to a new file when it
//! grows. It is simple and correct, and the toy stores add their faults to it.

use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine_core::{Error, Result, checksum};

use crate::fault::{Fault, is};
use crate::toy_dir::{ToyDir, replace};
use crate::toy_disk::Power;

const MAGIC: &[u8; 8] = b"TOYFILE2";
/// Magic, generation, checksum.
const HEADER_LEN: usize = 20;
/// Where a file is long enough for the next one to begin.
const FILE_BYTES: u64 = 8 << 20;

/// The records, and where the next one goes.
pub(crate) struct ToyFile {
    dir: Arc<ToyDir>,
    file: File,
    end: u64,
    /// Counts how often all records were replaced. The further files carry it in their names.
    generation: u64,
    /// How many further files there are.
    further: u64,
    poisoned: Option<String>,
    /// What a fault keeps from the file.
    held_back: Vec<u8>,
    syncs: u64,
    power: Option<Arc<Power>>,
}

fn header(generation: u64) -> Vec<u8> {
    let sum = checksum(&[MAGIC, &generation.to_le_bytes()]);
    [&MAGIC[..], &generation.to_le_bytes(), &sum.to_le_bytes()].concat()
}

fn further_path(dir: &Path, generation: u64, number: u64) -> PathBuf {
    dir.join(format!("further-{generation}-{number}"))
}

impl ToyFile {
    /// Opens the files and reads their records; what is shown is durable.
    pub(crate) fn open(dir: Arc<ToyDir>, power: Option<Arc<Power>>) -> Result<(Self, Vec<Vec<u8>>)> {
        let mut path = dir.file("records", &header(0))?;
        let mut bytes = fs::read(&path)?;
        let generation = bytes.get(8..16).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes);
        if !bytes.starts_with(&header(generation)) {
            return Err(Error::corrupt(format!("{}: the beginning is not that of a toy file", path.display())));
        }
        let (mut records, mut end, mut further) = (Vec::new(), HEADER_LEN, 0);
        loop {
            end = parse(&bytes, end, &path, &mut records)?;
            let next = further_path(&dir.path, generation, further + 1);
            if !next.exists() {
                break;
            }
            if end < bytes.len() {
                return Err(Error::corrupt(format!("{} at {end}, with a file behind it", path.display())));
            }
            (path, end, further) = (next, 0, further + 1);
            bytes = fs::read(&path)?;
        }
        let file = OpenOptions::new().read(true).write(true).open(&path)?;
        if is(Fault::TornTailIsKept) {
            end = bytes.len();
        } else if end < bytes.len() {
            file.set_len(end as u64)?;
        }
        if !is(Fault::OpenShowsWhatIsNotDurable) {
            file.sync_all()?;
        }
        let (poisoned, held_back, end) = (None, Vec::new(), end as u64);
        let this = Self { dir, file, end, generation, further, poisoned, held_back, syncs: 0, power };
        this.note_synced();
        Ok((this, records))
    }

    /// Appends records with one write. A full disk leaves the file as it was.
    pub(crate) fn append(&mut self, records: &[Vec<u8>]) -> Result<()> {
        self.check()?;
        let bytes = frames(records);
        if is(Fault::FlushKeepsSomeInMemory) {
            self.held_back.extend(bytes);
            return Ok(());
        }
        // The simulated disk knows one file only.
        if self.end > FILE_BYTES && self.power.is_none() {
            match self.begin_next() {
                Err(error) if error.kind() == ErrorKind::StorageFull => {
                    return Err(Error::NoSpace { doing: "beginning another file".into() });
                }
                begun => begun.map_err(|error| self.poison("beginning another file", error))?,
            }
        }
        self.write(&bytes)
    }

    /// Goes on in a new file. The old one is synced before: from now on the new one alone is.
    fn begin_next(&mut self) -> std::io::Result<()> {
        if !is(Fault::OnlyTheNewestFileIsSynced) {
            self.file.sync_data()?;
        }
        let path = further_path(&self.dir.path, self.generation, self.further + 1);
        let next = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        File::open(&self.dir.path)?.sync_all()?;
        (self.file, self.further, self.end) = (next, self.further + 1, 0);
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        match self.spend().and_then(|()| self.file.write_all_at(bytes, self.end)) {
            Ok(()) => {
                self.end += bytes.len() as u64;
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::StorageFull && !is(Fault::FullDiskPoisons) => {
                self.file.set_len(self.end).map_err(|error| self.poison("cutting a part of a record off", error))?;
                Err(Error::NoSpace { doing: "appending a record".into() })
            }
            Err(error) => Err(self.poison("appending a record", error)),
        }
    }

    /// Makes everything durable.
    pub(crate) fn sync(&mut self) -> Result<()> {
        self.check()?;
        self.syncs += 1;
        if is(Fault::FlushKeepsSomeInMemory) && self.syncs.is_multiple_of(3) {
            return Ok(());
        }
        let held_back = std::mem::take(&mut self.held_back);
        self.write(&held_back)?;
        if is(Fault::FlushDoesNotSync) || is(Fault::HugeRecordIsNotSynced) && self.end > 4 * FILE_BYTES {
            return Ok(());
        }
        match self.spend().and_then(|()| self.file.sync_data()) {
            Err(_) if is(Fault::FailedSyncIsRetried) => Ok(self.file.sync_data()?),
            Err(error) => Err(self.poison("syncing the records", error)),
            Ok(()) => {
                self.note_synced();
                Ok(())
            }
        }
    }

    fn spend(&self) -> std::io::Result<()> {
        self.power.as_ref().map_or(Ok(()), |power| power.spend())
    }

    fn note_synced(&self) {
        if let Some(power) = &self.power {
            power.synced(self.end);
        }
    }

    /// Replaces all records, atomically and durably.
    pub(crate) fn rewrite(&mut self, records: &[Vec<u8>]) -> Result<()> {
        self.check()?;
        let mut bytes = header(self.generation + 1);
        bytes.extend(frames(records));
        match self.spend().and_then(|()| replace(&self.dir.path, "records", &bytes)) {
            Ok(file) => {
                for number in 1..=self.further {
                    // Of an older generation: nobody reads it any more.
                    let _ = fs::remove_file(further_path(&self.dir.path, self.generation, number));
                }
                (self.generation, self.further) = (self.generation + 1, 0);
                self.file = file;
                self.end = bytes.len() as u64;
                self.held_back.clear();
                self.note_synced();
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                Err(Error::NoSpace { doing: "writing the records anew".into() })
            }
            Err(error) => Err(self.poison("writing the records anew", error)),
        }
    }

    /// Replaces all records, one after the other in the same file.
    pub(crate) fn rewrite_in_place(&mut self, records: &[Vec<u8>]) -> Result<()> {
        self.file.set_len(HEADER_LEN as u64)?;
        self.end = HEADER_LEN as u64;
        for record in records {
            self.append(std::slice::from_ref(record))?;
            self.sync()?;
        }
        self.sync()
    }

    /// The records of the first file as they are now, whatever their checksums say.
    pub(crate) fn read_unchecked(&self) -> Result<Vec<Vec<u8>>> {
        let bytes = fs::read(self.dir.path.join("records"))?;
        let (mut records, mut rest) = (Vec::new(), &bytes[HEADER_LEN..]);
        while let Some((len, tail)) = rest.split_first_chunk::<4>()
            && let Some(payload) = tail.get(4..4 + u32::from_le_bytes(*len) as usize)
        {
            records.push(payload.to_vec());
            rest = &tail[4 + payload.len()..];
        }
        Ok(records)
    }

    fn check(&self) -> Result<()> {
        match &self.poisoned {
            Some(why) => Err(Error::Poisoned { why: why.clone() }),
            None => Ok(()),
        }
    }

    fn poison(&mut self, doing: &str, error: std::io::Error) -> Error {
        let error = Error::io(doing, error);
        if !is(Fault::FailureIsForgotten) {
            self.poisoned = Some(error.to_string());
        }
        error
    }
}

impl Drop for ToyFile {
    fn drop(&mut self) {
        // Nobody is left to be told.
        let held_back = std::mem::take(&mut self.held_back);
        let _ = self.write(&held_back);
        let _ = self.sync();
    }
}

fn frames(records: &[Vec<u8>]) -> Vec<u8> {
    records.iter().map(|record| frame(record)).collect::<Vec<_>>().concat()
}

fn frame(payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_le_bytes();
    let sum = checksum(&[&len, payload]).to_le_bytes();
    [&len, &sum, payload].concat()
}

/// The payload of the record that begins there, if it is one.
fn record(bytes: &[u8]) -> Option<&[u8]> {
    let (len, rest) = bytes.split_first_chunk::<4>()?;
    let (sum, rest) = rest.split_first_chunk::<4>()?;
    let payload = rest.get(..u32::from_le_bytes(*len) as usize)?;
    if payload.len() > 1 << 20 && is(Fault::LongRecordIsUnreadable) {
        return None;
    }
    (!payload.is_empty() && checksum(&[len, payload]) == u32::from_le_bytes(*sum)).then_some(payload)
}

/// Adds the records from `at` on; says where the last good one ends. What follows is a torn write if no record begins in it.
fn parse(bytes: &[u8], mut at: usize, path: &Path, records: &mut Vec<Vec<u8>>) -> Result<usize> {
    while let Some(payload) = record(&bytes[at..]) {
        records.push(payload.to_vec());
        at += 8 + payload.len();
    }
    let follows = (at + 1..bytes.len()).any(|at| record(&bytes[at..]).is_some());
    if follows && !is(Fault::DamageIsTakenForATornTail) {
        return Err(Error::corrupt(format!("{} at {at}, with a record behind it", path.display())));
    }
    if is(Fault::TornTailIsRefused) && at < bytes.len() {
        return Err(Error::corrupt(format!("{} at {at}", path.display())));
    }
    Ok(at)
}
