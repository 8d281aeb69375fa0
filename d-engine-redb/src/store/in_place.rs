//! Returns space without room for a copy, by punching holes where the file has free pages.
//!
//! Scattered deletions free no pages, but leave them partly empty. The pairs are then packed first, one key range per commit.
//!
//! btrfs frees an extent only when none of it is in use, so the pages between the holes are also rewritten there.

use std::fs::File;
use std::io;
use std::ops::{Bound, Range};
use std::time::{Duration, Instant};

use d_engine_core::{Error, KeyRange, KvStore as _, Result};
use d_engine_types::platform::allocated_bytes;

use super::RedbKvStore;
use super::reclaim::{PART_BYTES, PART_KEYS};
use crate::page_set::PageSet;
use crate::pages::{GROUP, PAGE, Pages};
use crate::tree::Pair;
use crate::{free_list, holes, unpoisoned};

/// How much more the node's estimate counts for each pair than a leaf needs.
const ESTIMATED_OVERHEAD_BYTES: u64 = 56;
/// Packing rewrites all the data, so it must promise to shrink the file by this factor and by this size.
const PACKING_GAIN_MIN: f64 = 1.125;
const PACKING_BYTES_MIN: u64 = 1 << 20;
/// Packing punches holes after this many parts, or once the file has grown by this much.
const PARTS_PER_ROUND: usize = 16;
const GROWTH_BYTES_MAX: u64 = 8 << 20;
const GROUP_BYTES: u64 = GROUP * PAGE as u64;
/// On btrfs, a group is rewritten once holes have taken this much of it. That bounds the unreturned space to a 16th of the file, and
/// the writes to 15 times the returned space.
const REWRITE_GAIN_MIN: u64 = GROUP_BYTES / 16;
/// The old extents are released after this many groups, which makes room for the next ones.
const GROUPS_PER_RELEASE: usize = 4;
/// How long the views of earlier commits get to end. Their pages are not free.
const VIEW_PATIENCE: Duration = Duration::from_secs(1);

/// One attempt. The caller holds the right to replace the file.
pub(super) struct InPlace<'a> {
    store: &'a RedbKvStore,
    must_stop: &'a dyn Fn() -> bool,
    file: File,
    pages: Pages,
    /// The pages that earlier rounds have punched.
    holes: PageSet,
}

impl<'a> InPlace<'a> {
    pub(super) fn new(store: &'a RedbKvStore, must_stop: &'a dyn Fn() -> bool) -> Result<Self> {
        let file = store.commits.directory.store()?.expect("an open store has marked its directory as used");
        let pages = store.commits.current().tree.pages().clone();
        Ok(Self { store, must_stop, file, pages, holes: PageSet::default() })
    }

    /// Returns the free pages to the file system. Returns false if the file does not list them.
    pub(super) fn punch(&mut self) -> Result<bool> {
        // If the buffered writes do not fit, the holes may make room for the retry.
        let flushed = self.store.flush();
        let views_ended = self.wait_for_views();
        let Some(mut free) = self.free_pages()? else { return Ok(false) };
        free.subtract(&self.holes);
        let directory = &self.store.commits.directory;
        let must_rewrite = holes::frees_only_whole_extents(&self.file);
        for group in (0..free.end().div_ceil(GROUP)).take_while(|_| !(self.must_stop)()) {
            let punch = |bytes| match must_rewrite {
                true => punch_and_count(&self.file, &self.pages, group, bytes),
                false => holes::punch(&self.file, bytes),
            };
            let punched = self.pages.discard(&free, group, &mut self.holes, punch);
            punched.map_err(directory.failed("returning free pages"))?;
        }
        self.store.commits.bloat.measure(directory);
        self.rewrite_punched_groups()?;
        flushed.and(views_ended).map(|()| true)
    }

    fn rewrite_punched_groups(&self) -> Result<()> {
        let commits = &self.store.commits;
        let failed = || commits.directory.failed("rewriting the pages between holes");
        let mut punched = unpoisoned(self.pages.status.punched.lock()).clone();
        punched.retain(|_, bytes| *bytes >= REWRITE_GAIN_MIN);
        for groups in Vec::from_iter(punched.into_keys()).chunks(GROUPS_PER_RELEASE) {
            if (self.must_stop)() {
                break;
            }
            let rewritten = groups.iter().try_for_each(|group| {
                let _writer = commits.exclusive()?;
                // This may borrow from the reserve, because releasing the old extents restores it.
                commits.directory.check_space_to_replace(GROUP_BYTES, GROUPS_PER_RELEASE as u64 * GROUP_BYTES)?;
                self.pages.rewrite(&self.file, *group, &self.holes).map_err(failed())
            });
            holes::release_extents(&self.file).map_err(failed())?;
            rewritten?;
        }
        Ok(())
    }

    fn wait_for_views(&self) -> Result<()> {
        let deadline = Instant::now() + VIEW_PATIENCE;
        while !self.store.commits.current().tree.is_alone() && !(self.must_stop)() {
            if Instant::now() >= deadline {
                return Err(Error::backend("a snapshot, a check or an export is still reading deleted data"));
            }
            std::thread::sleep(VIEW_PATIENCE / 100);
        }
        Ok(())
    }

    /// A page is freed by the commit after the one that has dropped it, so this adds an empty one.
    fn free_pages(&mut self) -> Result<Option<PageSet>> {
        let commits = &self.store.commits;
        let mut writer = commits.exclusive()?;
        commits.directory.check_space(0)?;
        // Before the commit, because redb may allocate pages right after it.
        self.holes.subtract(&self.pages.track_writes());
        let tree = commits.current().tree.apply(&[]);
        writer.rebase(tree)?;
        Ok(free_list::read(&self.pages).filter(|_| self.pages.is_in(&self.file)))
    }

    /// Packs the pairs into fewer pages if that is worthwhile, and returns the others.
    pub(super) fn pack(&mut self, live_bytes: u64) -> Result<()> {
        let commits = &self.store.commits;
        let pairs_bytes = live_bytes.saturating_sub(commits.current().tree.len()? * ESTIMATED_OVERHEAD_BYTES);
        let ratio = |file_bytes: u64| file_bytes as f64 / pairs_bytes.max(1) as f64;
        let mut file_bytes = commits.directory.store_bytes()?;
        let packed_ratio = *unpoisoned(self.store.packed_ratio.lock());
        if ratio(file_bytes.saturating_sub(PACKING_BYTES_MIN)) <= packed_ratio * PACKING_GAIN_MIN {
            return Ok(());
        }
        let mut last = None;
        for part in 1.. {
            if (self.must_stop)() {
                return Ok(());
            }
            let begun = Instant::now();
            last = self.pack_after(last.as_ref())?;
            // Writes get at least half of the time.
            std::thread::sleep(begun.elapsed());
            let has_grown = commits.directory.store_bytes()? > file_bytes + GROWTH_BYTES_MAX;
            if last.is_none() || has_grown || part % PARTS_PER_ROUND == 0 {
                self.punch()?;
                file_bytes = commits.directory.store_bytes()?;
            }
            if last.is_none() {
                break;
            }
        }
        // redb rounds large pairs up, to twice their size at most.
        *unpoisoned(self.store.packed_ratio.lock()) = ratio(file_bytes).clamp(1.0, 2.0);
        Ok(())
    }

    /// Packs the part that follows `previous`. Returns its last pair, or `None` at the end.
    fn pack_after(&self, previous: Option<&Pair>) -> Result<Option<Pair>> {
        let commits = &self.store.commits;
        let mut writer = commits.exclusive()?;
        let layers = commits.current();
        let start = previous.map_or(Bound::Unbounded, |(key, _)| Bound::Excluded(&key[..]));
        let mut part = Vec::new();
        let mut bytes = 0;
        for pair in layers.tree.pairs(KeyRange { start, ..KeyRange::ALL })?.take(PART_KEYS) {
            let (key, value) = pair?;
            bytes += key.len() + value.len();
            part.push((key, value));
            if bytes >= PART_BYTES {
                break;
            }
        }
        if !part.is_empty() {
            commits.directory.check_space(2 * bytes as u64)?;
            writer.rebase(layers.tree.repack(&part))?;
        }
        Ok(part.pop())
    }
}

impl Drop for InPlace<'_> {
    fn drop(&mut self) {
        self.pages.stop_tracking();
    }
}

/// Counts only what was not a hole before, because each attempt punches all free pages again.
fn punch_and_count(file: &File, pages: &Pages, group: u64, bytes: Range<u64>) -> io::Result<()> {
    let before = allocated_bytes(&file.metadata()?);
    holes::punch(file, bytes)?;
    let after = allocated_bytes(&file.metadata()?);
    *unpoisoned(pages.status.punched.lock()).entry(group).or_default() += before.saturating_sub(after);
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests;
