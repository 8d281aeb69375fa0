//! The key-value store: recent writes in memory, on top of the latest commit.

mod in_place;
mod reclaim;

use std::fmt;
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use d_engine_core::{Bytes, Direction, Error, KeyRange, KvStore, KvView, Result, Scrubber, WriteBatch, scrub_pairs};
use redb::StorageBackend;

use crate::commits::{Commits, Writer};
use crate::directory::Directory;
use crate::layers::View;
use crate::pages::Scrubbed;
use crate::tree::{Pair, Settings, Tree};
use crate::writeback::PacedFile;
use crate::{recent, unpoisoned};

/// The cache of a replacement while it is written. The store that it replaces still has its own.
const REPLACEMENT_CACHE_BYTES: usize = 8 << 20;
/// Deleting a range never rewrites a file smaller than this.
const REWRITE_BYTES_MIN: u64 = 4 << 20;

/// A [`KvStore`] on redb, for data that may be larger than memory. [`Redb`](crate::Redb) opens it.
///
/// Writes are collected in memory, and committed by [`flush`](KvStore::flush) or in the background once they reach 24,576 keys or
/// 16 MiB, less with a small cache or little free space. On a full disk, they can reach 32,768 keys or 64 MiB before a write fails.
/// [`replace_all`](KvStore::replace_all) streams the pairs into a new file. Dropping the store flushes it.
pub struct RedbKvStore {
    commits: Arc<Commits>,
    settings: Settings,
    /// Held by a call that may replace the file. It is locked before the writer, so that waiting for it blocks no write.
    replacing: Mutex<()>,
    /// The calls of `replace_all` that wait for `replacing`. They make a copy of the current contents pointless.
    waiting_replacements: AtomicUsize,
    /// The size of the file for each byte of its pairs, when they were last packed.
    packed_ratio: Mutex<f64>,
}

impl RedbKvStore {
    pub(crate) fn open_with(dir: &Path, settings: Settings) -> Result<Self> {
        let directory = Directory::open(dir)?;
        let tree = match directory.store()? {
            Some(file) => Tree::open(PacedFile::wrap(file, &directory.pauses), directory.store_path(), settings)?,
            // redb cannot open a file whose creation was interrupted, so the first file is also written under another name.
            None => replace_file(&directory, settings, 0, &mut std::iter::empty())?,
        };
        directory.mark_used()?;
        let commits = Commits::new(tree, directory, recent::bytes_max(settings.cache_bytes));
        Ok(Self {
            commits,
            settings,
            replacing: Mutex::default(),
            waiting_replacements: AtomicUsize::new(0),
            packed_ratio: Mutex::new(1.0),
        })
    }

    fn view(&self) -> View {
        View::of(self.commits.current())
    }

    /// `returned_bytes` is the space that the old file frees once its last view has ended.
    fn replace(
        &self,
        writer: &mut Writer<'_>,
        returned_bytes: u64,
        sorted: &mut dyn Iterator<Item = Result<Pair>>,
    ) -> Result<()> {
        let tree = replace_file(&self.commits.directory, self.settings, returned_bytes, sorted)?;
        self.commits.current().tree.retire();
        writer.advance(self.commits.directory.sync().map(|()| tree))
    }

    /// Checks a step of the scrub again while nothing is written, and replaces the file if it is damaged. Returns the damage.
    fn repair(&self, step: usize) -> Result<Option<Error>> {
        let _replacing = unpoisoned(self.replacing.lock());
        let mut writer = self.commits.exclusive()?;
        let Scrubbed::Damaged(damage) = self.commits.current().tree.pages().scrub(step) else { return Ok(None) };
        let kept = self.commits.directory.keep_damaged();
        let replaced = writer.commit().and_then(|()| {
            let layers = self.commits.current();
            self.replace(&mut writer, 0, &mut layers.tree.pairs(KeyRange::ALL)?)
        });
        if replaced.is_ok() {
            return Ok(Some(damage));
        }
        // The damaged file still has its own name.
        let _ = kept.and_then(std::fs::remove_file);
        Err(damage)
    }
}

impl KvStore for RedbKvStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.view().get(key)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<Pair>> {
        self.scan_within(range, limit, usize::MAX, direction)
    }

    fn scan_within(&self, range: KeyRange<'_>, limit: usize, bytes: usize, direction: Direction) -> Result<Vec<Pair>> {
        self.commits.relieve_scans();
        self.view().scan_within(range, limit, bytes, direction)
    }

    fn with_view(&self, f: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<bool> {
        self.commits.relieve_scans();
        self.commits.bloat.watch(|| f(&self.view())).map(|()| true)
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        self.commits.write(batch)
    }

    fn is_congested(&self) -> bool {
        self.commits.current().frozen.is_some()
    }

    fn has_durable_state(&self) -> bool {
        true
    }

    fn flush(&self) -> Result<()> {
        self.commits.flush()
    }

    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<Pair>>) -> Result<()> {
        self.waiting_replacements.fetch_add(1, Ordering::Relaxed);
        let _replacing = unpoisoned(self.replacing.lock());
        self.waiting_replacements.fetch_sub(1, Ordering::Relaxed);
        let mut writer = self.commits.exclusive()?;
        // Commits may have used up everything but the reserve, and only smaller contents can then end the shortage.
        self.replace(&mut writer, self.commits.directory.store_bytes().unwrap_or(0), sorted)
    }

    /// If the range holds at least a quarter of the keys, copies the other keys to a new file. This is faster than deleting, and
    /// returns the space to the file system.
    fn delete_range(&self, range: KeyRange<'_>) -> Result<()> {
        let _replacing = unpoisoned(self.replacing.lock());
        let mut writer = self.commits.exclusive()?;
        if self.scan(range, 1, Direction::Forward)?.is_empty() {
            return Ok(());
        }
        writer.commit()?;
        let layers = self.commits.current();
        let tree = &layers.tree;
        let is_large = self.commits.directory.store_path().metadata().is_ok_and(|file| file.len() >= REWRITE_BYTES_MIN);
        let quarter = usize::try_from(tree.len()? / 4).unwrap_or(usize::MAX);
        if is_large && tree.pairs(range)?.nth(quarter).transpose()?.is_some() {
            let before = opposite(range.start).map(|end| tree.pairs(KeyRange { end, ..KeyRange::ALL })).transpose()?;
            let after = opposite(range.end).map(|start| tree.pairs(KeyRange { start, ..KeyRange::ALL })).transpose()?;
            match self.replace(&mut writer, 0, &mut before.into_iter().chain(after).flatten()) {
                // There is no room for a copy. Deleting at least makes the pages reusable.
                Err(Error::NoSpace { .. }) => {}
                replaced => return replaced,
            }
        }
        self.commits.directory.check_space(0)?;
        writer.advance(tree.delete(range))
    }

    /// Copies the pairs to a new file while writes continue. With little free space, it punches holes into the file instead.
    fn reclaim_space(&self, live_bytes: u64, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        let _replacing = unpoisoned(self.replacing.lock());
        let must_stop = || is_cancelled() || self.waiting_replacements.load(Ordering::Relaxed) > 0;
        reclaim::run(self, live_bytes, &must_stop).inspect(|()| self.commits.bloat.clear())
    }

    fn reclaim_limit(&self, free_bytes: u64) -> Option<u64> {
        reclaim::limit(&self.commits.directory, free_bytes)
    }

    fn is_bloated(&self) -> bool {
        self.commits.bloat.is_reclaimable()
    }

    /// Verifies the pages that may be cached by reading them from the file, and all other pages by scanning the pairs. If every pair is
    /// still readable despite a damaged page, this writes a new file.
    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        self.commits.directory.forget_cached();
        for step in 0.. {
            let scrubbed = self.commits.current().tree.pages().scrub(step);
            match scrubbed {
                Scrubbed::Intact(bytes) => scrubber.pace(bytes)?,
                Scrubbed::End => break,
                Scrubbed::Damaged(_) => {
                    let repaired = self.repair(step)?;
                    repaired.into_iter().for_each(|damage| scrubber.repaired(damage));
                }
            }
        }
        scrub_pairs(self, scrubber)
    }
}

impl Drop for RedbKvStore {
    fn drop(&mut self) {
        // There is no caller to report an error to, and unflushed writes were never promised to be durable.
        let _ = self.flush();
        self.commits.join();
    }
}

impl fmt::Debug for RedbKvStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedbKvStore").field("path", &self.commits.directory.store_path()).finish_non_exhaustive()
    }
}

/// Writes the pairs to a new file and renames it to the store's. After an error, the directory is unchanged.
fn replace_file(
    directory: &Directory,
    settings: Settings,
    returned_bytes: u64,
    sorted: &mut dyn Iterator<Item = Result<Pair>>,
) -> Result<Tree> {
    let mut replace = || {
        let file: Arc<dyn StorageBackend> = PacedFile::wrap(directory.create_replacement()?, &directory.pauses);
        fill(directory, Arc::clone(&file), recent::bytes_max(settings.cache_bytes), returned_bytes, sorted)?;
        let tree = Tree::open(file, directory.store_path(), settings)?;
        directory.install_replacement().map(|()| tree)
    };
    replace().map_err(|error| abandon(directory, error))
}

/// Removes a replacement that has failed, which leaves the store unchanged.
fn abandon(directory: &Directory, error: Error) -> Error {
    directory.discard_replacement();
    match error {
        Error::Io { doing, source } => Error::refused(doing, source),
        error => error,
    }
}

/// Writes the pairs in commits of bounded size, so that memory use does not depend on their number.
fn fill(
    directory: &Directory,
    file: Arc<dyn StorageBackend>,
    part_bytes: usize,
    returned_bytes: u64,
    sorted: &mut dyn Iterator<Item = Result<Pair>>,
) -> Result<()> {
    let mut sorted = sorted.fuse();
    let mut next_part = || -> Result<Vec<Pair>> {
        let (mut part, mut bytes) = (Vec::new(), 0);
        while bytes < part_bytes
            && let Some((key, value)) = sorted.next().transpose()?
        {
            bytes += key.len() + value.len() + recent::OVERHEAD_BYTES;
            part.push((key, value));
        }
        if !part.is_empty() {
            directory.check_space_to_replace(2 * bytes as u64, returned_bytes)?;
        }
        Ok(part)
    };
    let settings = Settings { cache_bytes: REPLACEMENT_CACHE_BYTES, recovers_quickly: true };
    let mut tree = Tree::create(file, directory.store_path(), settings, &next_part()?)?;
    loop {
        let part = next_part()?;
        if part.is_empty() {
            // Every commit is durable, so closing has nothing to write.
            tree.retire();
            return Ok(());
        }
        tree = tree.append(&part)?;
    }
}

/// Returns the bound of the keys on the other side of `bound`, if there are any.
fn opposite(bound: Bound<&[u8]>) -> Option<Bound<&[u8]>> {
    match bound {
        Bound::Included(key) => Some(Bound::Excluded(key)),
        Bound::Excluded(key) => Some(Bound::Included(key)),
        Bound::Unbounded => None,
    }
}
