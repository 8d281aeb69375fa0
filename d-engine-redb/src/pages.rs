//! Checksums for every page of a redb database.
//!
//! redb verifies its own checksums only when it repairs a database. In normal operation, it returns corrupt data or panics. This
//! layer verifies each page before redb sees it.
//!
//! The file is a sequence of groups. A group is one page of checksums, followed by the 1,024 pages that they cover. The first
//! page of the database is its header, which occupies one sector and ends with the format version and its own checksum.
//!
//! A crash cannot separate a live page from its checksum: redb never overwrites a live page, and a two-phase commit syncs the new
//! pages before the header refers to them. Only the header is overwritten in place, which requires that a sector is written
//! atomically.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use d_engine_core::Error;
use d_engine_types::platform::FileExt as _;
use redb::{BackendError, StorageBackend};

use crate::page_set::PageSet;
use crate::unpoisoned;

pub(crate) const PAGE: usize = 4096;
const CHECKSUM: usize = 4;
/// The number of pages that one page of checksums covers.
pub(crate) const GROUP: u64 = (PAGE / CHECKSUM) as u64;
const SECTOR: usize = 512;
/// The offsets of the version and the checksum in the header's sector.
const VERSION_AT: usize = SECTOR - 8;
const CHECKSUM_AT: usize = SECTOR - CHECKSUM;
const VERSION: u32 = 1;
/// The version of a file that holds no database; see [`placeholder`].
const PLACEHOLDER_VERSION: u32 = 2;
/// The number of pages in one word of [`Status::seen`], and in one step of a scrub.
const WORD: usize = u64::BITS as usize;

/// The file as redb sees it.
#[derive(Debug, Clone)]
pub(crate) struct Pages {
    pub(crate) file: Arc<dyn StorageBackend>,
    pub(crate) status: Arc<Status>,
}

/// The state that [`Pages`] shares with the owner of the database.
#[derive(Debug, Default)]
pub(crate) struct Status {
    /// The file's name in errors.
    pub(crate) path: PathBuf,
    /// The first corruption that was found. redb reports it once, and after that only that an earlier call failed.
    pub(crate) damage: OnceLock<String>,
    /// Rejects writes, so that redb does not write to a file that is no longer its own when it closes.
    pub(crate) is_retired: AtomicBool,
    /// One bit for each page that has been read intact or written since the file was opened. Only such pages can be in redb's cache,
    /// and only they are sure to match their checksums: any other may be a free page that was never written, or was torn by a crash.
    pub(crate) seen: Mutex<PageSet>,
    /// The pages that have been written since [`Pages::track_writes`].
    pub(crate) written: Mutex<Option<PageSet>>,
    /// The bytes that holes have taken from each group since it was last [rewritten](Pages::rewrite). Only btrfs needs this.
    pub(crate) punched: Mutex<BTreeMap<u64, u64>>,
    /// The checksums of the pages that were written since the last fsync. Writing them by group saves a system call per page.
    pub(crate) unwritten: Arc<Mutex<BTreeMap<u64, [u8; CHECKSUM]>>>,
}

impl Status {
    fn note_seen(&self, first: u64, bytes: usize) {
        unpoisoned(self.seen.lock()).insert(first..first + (bytes / PAGE) as u64);
    }

    fn forget_from(&self, page: u64) {
        unpoisoned(self.seen.lock()).remove(page..u64::MAX);
    }
}

/// The outcome of [`Pages::scrub`].
pub(crate) enum Scrubbed {
    /// This many bytes were read.
    Intact(usize),
    Damaged(Error),
    End,
}

impl StorageBackend for Pages {
    fn len(&self) -> Result<u64, BackendError> {
        let bytes = self.file.len()?;
        let pages = bytes / PAGE as u64;
        let pages = pages - pages.div_ceil(GROUP + 1);
        if file_bytes(pages) != bytes {
            return Err(self.damaged(&format!("the file has an invalid length of {bytes} bytes")));
        }
        Ok(pages * PAGE as u64)
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        let (file, pages) = (self.writable()?, whole_pages(bytes)?);
        self.status.forget_from(pages);
        unpoisoned(self.status.unwritten.lock()).split_off(&pages);
        file.set_len(file_bytes(pages))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.write_checksums()?;
        self.writable()?.sync_data()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset == 0 {
            return self.read_header(out);
        }
        for (first, part) in runs(offset, out.len())? {
            let pages = &mut out[part];
            let mut stored = [0; PAGE];
            let stored = &mut stored[..pages.len() / PAGE * CHECKSUM];
            self.read_file(page_at(first), pages)?;
            self.read_checksums(first, stored)?;
            for ((number, page), stored) in (first..).zip(pages.chunks(PAGE)).zip(stored.chunks(CHECKSUM)) {
                if sum(number, page) != stored {
                    return Err(self.damaged(&format!("checksum mismatch in the page at offset {}", page_at(number))));
                }
            }
            self.status.note_seen(first, pages.len());
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if offset == 0 {
            return self.write_header(data);
        }
        let file = self.writable()?;
        for (first, part) in runs(offset, data.len())? {
            let pages = &data[part];
            // Before the write, so that no hole is punched after it.
            if let Some(written) = &mut *unpoisoned(self.status.written.lock()) {
                written.insert(first..first + (pages.len() / PAGE) as u64);
            }
            file.write(page_at(first), pages)?;
            for (number, page) in (first..).zip(pages.chunks(PAGE)) {
                let sum = sum(number, page);
                unpoisoned(self.status.unwritten.lock()).insert(number, sum);
            }
            self.status.note_seen(first, pages.len());
        }
        Ok(())
    }
}

impl Pages {
    /// Verifies the pages of one step that have been [seen](Status::seen), without failing redb. A page that is being written may
    /// look damaged.
    pub(crate) fn scrub(&self, step: usize) -> Scrubbed {
        let Some(seen) = unpoisoned(self.status.seen.lock()).word(step) else { return Scrubbed::End };
        // With a status of its own, so that the damage is not recorded as redb's.
        let unwritten = Arc::clone(&self.status.unwritten);
        let status = Arc::new(Status { path: self.status.path.clone(), unwritten, ..Status::default() });
        let (reader, mut page) = (Self { file: Arc::clone(&self.file), status }, [0; PAGE]);
        let numbers = (0..WORD).filter(|bit| seen >> bit & 1 == 1).map(|bit| (step * WORD + bit) as u64);
        let header = if step == 0 { reader.read_header(&mut []) } else { Ok(()) };
        match header.and_then(|()| numbers.into_iter().try_for_each(|it| reader.read(it * PAGE as u64, &mut page))) {
            Ok(()) => Scrubbed::Intact(seen.count_ones() as usize * PAGE),
            Err(error) => Scrubbed::Damaged(Error::corrupt(match reader.status.damage.get() {
                Some(damage) => damage.clone(),
                None => format!("{}: the read failed: {error}", self.status.path.display()),
            })),
        }
    }

    /// Whether `file` has the header of the latest commit. Another file may have been moved to this one's name.
    pub(crate) fn is_in(&self, file: &File) -> bool {
        let [mut own, mut other] = [[0; SECTOR]; 2];
        self.file.read(page_at(0), &mut own).is_ok()
            && file.read_exact_at(&mut other, page_at(0)).is_ok()
            && own == other
    }

    /// Starts to record which pages are written. Returns those since the previous call.
    pub(crate) fn track_writes(&self) -> PageSet {
        unpoisoned(self.status.written.lock()).replace(PageSet::default()).unwrap_or_default()
    }

    pub(crate) fn stop_tracking(&self) {
        *unpoisoned(self.status.written.lock()) = None;
    }

    /// Passes the byte ranges of the `free` pages in one group to `punch`, and adds those pages to `holes`. They must have been free
    /// at some time after [`track_writes`](Self::track_writes). A page that has been written since that call is left alone.
    pub(crate) fn discard(
        &self,
        free: &PageSet,
        group: u64,
        holes: &mut PageSet,
        punch: impl Fn(Range<u64>) -> io::Result<()>,
    ) -> io::Result<()> {
        let pages: Vec<u64> = (group * GROUP..(group + 1) * GROUP).filter(|page| free.contains(*page)).collect();
        for run in pages.chunk_by(|one, next| one + 1 == *next) {
            // Held until the hole exists.
            let written = unpoisoned(self.status.written.lock());
            let written = written.as_ref().expect("without that record, a page in use could be discarded");
            for unused in run.split(|page| written.contains(*page)) {
                let Some((&first, &last)) = unused.first().zip(unused.last()) else { continue };
                unpoisoned(self.status.seen.lock()).remove(first..last + 1);
                punch(page_at(first)..page_at(last) + PAGE as u64)?;
                holes.insert(first..last + 1);
            }
        }
        Ok(())
    }

    /// Overwrites a group with its own contents, except for its `holes` and the pages that have been written since
    /// [`track_writes`](Self::track_writes). A copy-on-write file system moves it to new extents. No commit may run meanwhile.
    pub(crate) fn rewrite(&self, file: &File, group: u64, holes: &PageSet) -> io::Result<()> {
        let file_bytes = file.metadata()?.len();
        // Held throughout, because a reader that needs room in redb's cache may write pages too.
        let written = unpoisoned(self.status.written.lock());
        let written = written.as_ref().expect("without that record, a newer page could be overwritten");
        let pages =
            (group * GROUP..(group + 1) * GROUP).filter(|page| !holes.contains(*page) && !written.contains(*page));
        let offsets = std::iter::once(checksum_at(group * GROUP)).chain(pages.map(page_at));
        let offsets: Vec<u64> = offsets.filter(|offset| *offset < file_bytes).collect();
        for run in offsets.chunk_by(|one, next| one + PAGE as u64 == *next) {
            let mut contents = vec![0; run.len() * PAGE];
            file.read_exact_at(&mut contents, run[0])?;
            file.write_all_at(&contents, run[0])?;
        }
        unpoisoned(self.status.punched.lock()).remove(&group);
        Ok(())
    }

    /// Fills `out` with the current checksums of adjacent pages in one group.
    fn read_checksums(&self, first: u64, out: &mut [u8]) -> Result<(), BackendError> {
        // Before the file is read, because a concurrent fsync moves them there.
        let pages = first..first + (out.len() / CHECKSUM) as u64;
        let newer: Vec<_> =
            unpoisoned(self.status.unwritten.lock()).range(pages).map(|(page, sum)| (*page, *sum)).collect();
        self.read_file(checksum_at(first), out)?;
        newer.into_iter().for_each(|(page, sum)| out.as_chunks_mut().0[(page - first) as usize] = sum);
        Ok(())
    }

    /// Writes the pending checksums. Only the committing thread calls this, but more can arrive meanwhile: redb also syncs when the file
    /// grows, and a reader that needs room in the cache may then write pages of the open transaction.
    fn write_checksums(&self) -> Result<(), BackendError> {
        let pending = unpoisoned(self.status.unwritten.lock()).clone();
        let pages: Vec<u64> = pending.keys().copied().collect();
        for group in pages.chunk_by(|one, other| one / GROUP == other / GROUP) {
            let (first, last) = (group[0], group[group.len() - 1]);
            let mut sums = vec![0; (last - first + 1) as usize * CHECKSUM];
            self.read_checksums(first, &mut sums)?;
            self.writable()?.write(checksum_at(first), &sums)?;
        }
        unpoisoned(self.status.unwritten.lock()).retain(|page, sum| pending.get(page) != Some(sum));
        Ok(())
    }

    fn read_header(&self, out: &mut [u8]) -> Result<(), BackendError> {
        let mut sector = [0; SECTOR];
        self.read_file(page_at(0), &mut sector)?;
        if sum(0, &sector[..CHECKSUM_AT]) != sector[CHECKSUM_AT..] {
            return Err(self.damaged("checksum mismatch in the header"));
        }
        if sector[VERSION_AT..CHECKSUM_AT] != VERSION.to_le_bytes() {
            let path = self.status.path.display();
            return Err(own(Error::unsupported(format!("{path} has a format newer than version {VERSION}"))));
        }
        out.copy_from_slice(sector[..VERSION_AT].get(..out.len()).ok_or_else(unexpected_access)?);
        Ok(())
    }

    fn write_header(&self, header: &[u8]) -> Result<(), BackendError> {
        let mut sector = [0; SECTOR];
        sector[..VERSION_AT].get_mut(..header.len()).ok_or_else(unexpected_access)?.copy_from_slice(header);
        finish_header(&mut sector, VERSION);
        self.writable()?.write(page_at(0), &sector)
    }

    fn read_file(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out).map_err(|error| match error {
            BackendError::Io(error) if error.kind() == ErrorKind::UnexpectedEof => {
                self.damaged(&format!("the file ends before the page at offset {offset}"))
            }
            error => error,
        })
    }

    fn writable(&self) -> Result<&dyn StorageBackend, BackendError> {
        if self.status.is_retired.load(Ordering::Relaxed) {
            return Err(own(Error::invalid("the file was replaced")));
        }
        Ok(&*self.file)
    }

    fn damaged(&self, what: &str) -> BackendError {
        let first = self.status.damage.get_or_init(|| format!("{}: {what}", self.status.path.display()));
        own(Error::corrupt(first))
    }
}

/// Returns a file that consists of an intact header, and that every reader of version 1 refuses as too new.
pub(crate) fn placeholder() -> Vec<u8> {
    let mut file = vec![0; file_bytes(1) as usize];
    finish_header(&mut file[page_at(0) as usize..][..SECTOR], PLACEHOLDER_VERSION);
    file
}

fn finish_header(sector: &mut [u8], version: u32) {
    sector[VERSION_AT..CHECKSUM_AT].copy_from_slice(&version.to_le_bytes());
    let sum = sum(0, &sector[..CHECKSUM_AT]);
    sector[CHECKSUM_AT..].copy_from_slice(&sum);
}

/// Splits an access into runs of pages that are adjacent in the file. Yields the first page of each and its part of the buffer.
fn runs(offset: u64, len: usize) -> Result<impl Iterator<Item = (u64, Range<usize>)>, BackendError> {
    let start = whole_pages(offset)?;
    let end = start + whole_pages(len as u64)?;
    let in_buffer = move |page: u64| (page - start) as usize * PAGE;
    Ok((start / GROUP..end.div_ceil(GROUP)).map(move |group| {
        let first = start.max(group * GROUP);
        (first, in_buffer(first)..in_buffer(end.min((group + 1) * GROUP)))
    }))
}

fn whole_pages(bytes: u64) -> Result<u64, BackendError> {
    if bytes.is_multiple_of(PAGE as u64) { Ok(bytes / PAGE as u64) } else { Err(unexpected_access()) }
}

fn file_bytes(pages: u64) -> u64 {
    (pages + pages.div_ceil(GROUP)) * PAGE as u64
}

fn page_at(page: u64) -> u64 {
    (page + page / GROUP + 1) * PAGE as u64
}

fn checksum_at(page: u64) -> u64 {
    page / GROUP * (GROUP + 1) * PAGE as u64 + page % GROUP * CHECKSUM as u64
}

/// Includes the page number, so that a page in the wrong place is detected.
fn sum(number: u64, page: &[u8]) -> [u8; CHECKSUM] {
    let mut sum = crc32fast::Hasher::new();
    sum.update(&number.to_le_bytes());
    sum.update(page);
    sum.finalize().to_le_bytes()
}

fn unexpected_access() -> BackendError {
    own(Error::unsupported("this version of redb accesses the file in units other than pages of 4 KiB"))
}

/// Wraps an error so that it passes through redb unchanged.
fn own(error: Error) -> BackendError {
    BackendError::Other(Box::new(error))
}
