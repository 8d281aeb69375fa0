//! The file-based Raft log: one positioned write per call, and one fsync per group of writes.
//!
//! Writes hold the writer lock. Reads only consult the index, and then read bytes that are never rewritten. The lock
//! order is writer, syncing, index.

pub(crate) mod active;
mod allowance;
pub(crate) mod background;
pub(crate) mod cache;
pub(crate) mod files;
pub(crate) mod index;
pub(crate) mod reader;
pub(crate) mod recover;
pub(crate) mod replay;
mod scrub;
mod segments;
pub(crate) mod state;
pub(crate) mod tail;
pub(crate) mod verify;
pub(crate) mod wal;

use std::io::IoSlice;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

use async_trait::async_trait;
use d_engine_core::sync::{lock, read_lock, write_lock};
use d_engine_core::{Entry, Error, LogId, LogStore, LogSummary, Result, Scrubber, Severity};

use crate::format::batch::{self, Change, Place};
use crate::format::pack::{BUFFER_BYTES_MAX, Packer};
use crate::format::segment::{PAGE, page_up};
use crate::log::active::Active;
use crate::log::background::Background;
use crate::log::files::LogFiles;
use crate::log::index::LogIndex;
use crate::log::reader::Plan;
use crate::log::recover::Opened;
use crate::log::verify::{LogCheck, SegmentFile};
use crate::vfs::{VfsLock, write_whole};
use crate::{Compression, FileStorageOptions};

static ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];

/// The Raft log of one data directory.
///
/// Writes are readable immediately, and durable after [`flush`](LogStore::flush). Dropping the last handle flushes the
/// log, records the synced position and joins the background thread, but correctness does not depend on that.
#[derive(Debug)]
pub struct FileLogStore {
    files: Arc<LogFiles>,
    background: Background,
    writer: Mutex<Writer>,
    index: RwLock<LogIndex>,
    segment_bytes_max: u64,
    _lock: Arc<dyn VfsLock>,
}

#[derive(Debug)]
struct Writer {
    active: Active,
    /// No flush has started since the last write, so the next batch may share its page.
    group_open: bool,
    /// Reused by every write.
    buffer: Vec<u8>,
    /// Set if batches are to be compressed.
    packer: Option<Packer>,
}

impl Writer {
    /// The offset of the next batch, which has `length` bytes: directly after the last one, or on a new page.
    ///
    /// After a flush it starts a new page, so that a page with acknowledged bytes is never rewritten. It also does if it
    /// would overflow a shared page: if only the overflow reached the disk, that would look like a damaged header.
    fn next_start(&self, length: u64) -> u64 {
        let (end, next_page) = (self.active.end, page_up(self.active.end));
        if self.group_open && end + length <= next_page { end } else { next_page }
    }
}

impl FileLogStore {
    pub(crate) fn new(opened: Opened, options: &FileStorageOptions, lock: Arc<dyn VfsLock>) -> Result<Self> {
        let Opened { files, index, active, spares } = opened;
        let files = Arc::new(files);
        let background =
            Background::start(Arc::clone(&files), spares, options.spare_segments_max, options.spare_segments_idle)?;
        let packer = (options.compression == Compression::Lz4).then(Packer::default);
        let store = Self {
            files,
            background,
            writer: Mutex::new(Writer { active, group_open: false, buffer: Vec::new(), packer }),
            index: RwLock::new(index),
            segment_bytes_max: options.segment_bytes_max,
            _lock: lock,
        };
        {
            let writer = store.lock_writer()?;
            store.background.began(writer.active.sequence, &writer.active.file);
            store.request_next(&writer.active);
        }
        Ok(store)
    }

    fn lock_writer(&self) -> Result<MutexGuard<'_, Writer>> {
        let writer = self.writer.lock().map_err(|_| Error::Poisoned { why: "a write to the log panicked".into() })?;
        self.files.check()?;
        self.files.settle_state()?;
        Ok(writer)
    }

    fn index(&self) -> RwLockReadGuard<'_, LogIndex> {
        read_lock(&self.index)
    }

    fn index_mut(&self) -> RwLockWriteGuard<'_, LogIndex> {
        write_lock(&self.index)
    }

    /// Updates the index. Entries evicted from the cache are freed on the background thread, not under the lock.
    fn update<T>(&self, change: impl FnOnce(&mut LogIndex) -> T) -> T {
        let (result, removed) = {
            let mut index = self.index_mut();
            (change(&mut index), index.take_removed())
        };
        self.background.discard(removed);
        result
    }

    /// Writes one batch and makes it readable.
    fn append(&self, writer: &mut Writer, change: Change) -> Result<()> {
        let length = change.encoded_len();
        if length > batch::LENGTH_MAX {
            return Err(Error::invalid(format!(
                "the batch is {length} bytes long; the log accepts at most {} bytes per call",
                batch::LENGTH_MAX
            )));
        }
        if writer.next_start(length) + length > writer.active.room(change.has_command()) {
            self.rotate(writer, length)?;
        }
        let position = writer.next_start(length);
        let Writer { active, buffer, packer, .. } = writer;
        let place = Place { position, previous_end: active.end, synced: self.files.synced() };
        // Pad with zeros to the end of the page, so that the kernel need not read the page before writing it.
        let padded_len = |end: u64| (page_up(end).min(active.length) - position) as usize;
        let file = active.file.as_ref();
        let (body, end, written) = if packer.is_none() && change.has_long_entries() {
            let body = change.encode_head(&active.seed, place, buffer);
            let mut parts = vec![IoSlice::new(buffer)];
            parts.extend(change.entries.iter().map(|entry| IoSlice::new(entry.encoded())));
            let padding = padded_len(position + length) - parts.iter().map(|part| part.len()).sum::<usize>();
            parts.push(IoSlice::new(&ZEROS[..padding]));
            (body, position + length, write_whole(file, &mut parts, position))
        } else {
            let body = change.encode(&active.seed, place, packer.as_mut(), buffer);
            let end = position + buffer.len() as u64;
            buffer.resize(padded_len(end), 0);
            (body, end, write_whole(file, &mut [IoSlice::new(buffer)], position))
        };
        if let Err((written, error)) = written {
            let path = self.files.wal.segment_path(active.sequence);
            let error = Error::refused(format!("writing {} at offset {position}", path.display()), error);
            // A partly written batch is a torn tail, as after a crash: the next batch overwrites it, or starts on a new
            // page. If only padding is missing, the batch is complete.
            if error.severity() != Severity::Retryable || written < (end - position) as usize {
                return Err(self.files.fail(error));
            }
        }
        active.end = end;
        writer.group_open = true;
        if buffer.capacity() > BUFFER_BYTES_MAX {
            *buffer = Vec::new();
        }
        self.update(|index| index.apply(change, body, true));
        self.pace(&writer.active, position, end);
        Ok(())
    }

    fn flush_now(&self) -> Result<()> {
        let (file, position) = {
            let mut writer = self.lock_writer()?;
            // This fsync acknowledges the last page, so the next batch starts a new one.
            writer.group_open = false;
            (Arc::clone(&writer.active.file), writer.active.position())
        };
        self.files.sync(file.as_ref(), position)?;
        self.background.flushed();
        Ok(())
    }

    /// Reads entries from the cache or the disk. Stops at `max_bytes`, but the first entry is always included.
    fn read(&self, range: RangeInclusive<u64>, max_bytes: usize) -> Result<Vec<Entry>> {
        let plan = Plan::new(&self.index(), range, max_bytes)?;
        plan.read(&self.files.wal).inspect_err(|error| {
            if let Error::Corrupt { indexes: Some(indexes), .. } = error {
                let mut index = self.index_mut();
                if let Some(sequence) = index.locate(*indexes.start()).map(|stored| stored.sequence) {
                    index.mark_damaged(sequence);
                }
            }
        })
    }

    /// Reads and verifies every batch and entry, and compares them with the seals. This also finds damage that opening
    /// the log does not check for. Writes may continue meanwhile, but what they add is not verified.
    ///
    /// # Errors
    /// `Corrupt`, with the location of the first damage; `Unsupported`; `Io`. A read of a damaged entry reports it too.
    pub fn verify(&self) -> Result<LogCheck> {
        let (last, segments) = {
            let writer = lock(&self.writer);
            (writer.active.position(), self.index().segments().map(SegmentFile::of).collect::<Vec<_>>())
        };
        verify::verify(&self.files.wal, self.files.uuid(), &segments, last)
    }

    fn check_from(&self, from: u64) -> Result<u64> {
        let index = self.index();
        let purged = index.purged().index;
        if from <= purged {
            return Err(Error::Compacted { first: purged + 1 });
        }
        Ok(index.next_index())
    }

    /// Flushes the log and records the synced position, so that the next open finds no unproven batches.
    fn close(&mut self) -> Result<()> {
        self.background.stop();
        let writer = self.lock_writer()?;
        self.files.sync(writer.active.file.as_ref(), writer.active.position())?;
        self.files.save_state(|_| {})
    }
}

impl Drop for FileLogStore {
    fn drop(&mut self) {
        // A failure loses no entries. It only costs the next open some extra I/O.
        let _ = self.close();
    }
}

#[async_trait]
impl LogStore for FileLogStore {
    async fn persist_entries(&self, entries: Vec<Entry>) -> Result<(), Error> {
        let mut writer = self.lock_writer()?;
        Entry::check_contiguous(self.index().next_index(), &entries)?;
        if entries.is_empty() {
            return Ok(());
        }
        self.append(&mut writer, Change { truncate_from: None, entries })
    }

    async fn entry(&self, index: u64) -> Result<Option<Entry>, Error> {
        Ok(self.read(index..=index, usize::MAX)?.pop())
    }

    async fn get_entries(&self, range: RangeInclusive<u64>) -> Result<Vec<Entry>, Error> {
        self.read(range, usize::MAX)
    }

    async fn purge(&self, up_to: LogId) -> Result<(), Error> {
        let mut writer = self.lock_writer()?;
        let (purged, last, term) = {
            let index = self.index();
            (index.purged(), index.last_index(), index.term(up_to.index))
        };
        if up_to.index <= purged.index {
            return Ok(());
        }
        if up_to.index == u64::MAX {
            return Err(Error::invalid("cannot purge up to the maximum index, because no entry could follow it"));
        }
        // If no entries remain, starting a new segment frees the space of the active one too.
        let keeps_some = up_to.index < last && term == Some(up_to.term);
        let mut purge = || match keeps_some {
            true => self.purge_front(&mut writer, up_to),
            false => self.restart(&mut writer, up_to),
        };
        match purge() {
            // On a copy-on-write file system, overwriting needs space, which the prepared files may be using.
            Err(Error::NoSpace { .. }) if self.background.give_up_prepared() => purge(),
            done => done,
        }?;
        self.evacuate(&mut writer).map(drop)
    }

    async fn truncate(&self, from_index: u64) -> Result<(), Error> {
        let mut writer = self.lock_writer()?;
        if from_index >= self.check_from(from_index)? {
            return Ok(());
        }
        self.append(&mut writer, Change { truncate_from: Some(from_index), entries: Vec::new() })
    }

    async fn flush(&self) -> Result<(), Error> {
        self.flush_now()
    }

    async fn reset(&self) -> Result<(), Error> {
        let mut writer = self.lock_writer()?;
        self.restart(&mut writer, LogId::default())
    }

    fn last_index(&self) -> u64 {
        self.index().last_index()
    }

    fn purged(&self) -> LogId {
        self.index().purged()
    }

    fn disk_bytes(&self, range: RangeInclusive<u64>) -> Option<u64> {
        self.index().disk_bytes(range, |segment| segment.file.len().unwrap_or(segment.end))
    }

    /// Writes a single batch, so the replacement is atomic for both readers and crash recovery.
    async fn replace_from(&self, from: u64, entries: Vec<Entry>) -> Result<(), Error> {
        let mut writer = self.lock_writer()?;
        let next = self.check_from(from)?;
        if from > next {
            return Err(Error::NotContiguous { expected: next, found: from });
        }
        Entry::check_contiguous(from, &entries)?;
        let truncate_from = (from < next).then_some(from);
        if truncate_from.is_none() && entries.is_empty() {
            return Ok(());
        }
        self.append(&mut writer, Change { truncate_from, entries })
    }

    async fn read_limited(&self, range: RangeInclusive<u64>, max_bytes: usize) -> Result<Vec<Entry>, Error> {
        self.read(range, max_bytes)
    }

    /// Uses the in-memory index, and reads no entries.
    async fn summary(&self) -> Result<LogSummary, Error> {
        self.index().summary()
    }

    /// Verifies every batch on disk. If all entries are still readable and few, this moves them and sets the damaged segment aside.
    async fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<(), Error> {
        self.scrub_files(scrubber)
    }

    fn is_in_doubt(&self) -> bool {
        self.files.state().is_in_doubt
    }

    async fn clear_doubt(&self) -> Result<(), Error> {
        let _writer = self.lock_writer()?;
        self.files.save_state(|state| state.is_in_doubt = false)
    }
}
