//! Returns the space of deleted pairs by copying the others to a new file. redb's own compaction would block all reads and writes.
//!
//! The copy proceeds in key order, and copies a key again if it is written meanwhile. Writes wait only for the last few of those keys
//! and for the rename. Until the rename, a crash leaves the old file; after it, the new file has every completed write.

use std::ops::Bound;
use std::sync::Arc;

use d_engine_core::{Bytes, Direction, Error, KeyRange, KvStore, Result};
use redb::StorageBackend;

use super::in_place::InPlace;
use super::{REPLACEMENT_CACHE_BYTES, RedbKvStore, abandon};
use crate::changed::Changed;
use crate::commits::Writer;
use crate::directory::{Directory, RESERVE_BYTES};
use crate::pages::PAGE;
use crate::tree::{Settings, Tree};
use crate::writeback::PacedFile;

/// A file is copied if it exceeds twice the live data by this much. A new file can be twice as large, because redb rounds pages up.
const WASTE_BYTES_MIN: u64 = 16 << 20;
/// The limits of one commit to the copy. The log's fsyncs may have to wait for it.
pub(super) const PART_BYTES: usize = 4 << 20;
pub(super) const PART_KEYS: usize = 16_384;
/// The changes that the first round of catching up may copy while writes wait. Each further round allows this much more.
const LAST_KEYS: usize = 512;
const LAST_BYTES: usize = 1 << 20;
const ROUNDS_MAX: usize = 32;

/// The caller holds the right to replace the file.
pub(super) fn run(store: &RedbKvStore, live_bytes: u64, must_stop: &dyn Fn() -> bool) -> Result<()> {
    let directory = &store.commits.directory;
    let needed = live_bytes.saturating_mul(2);
    let is_wasteful = || directory.store_bytes().map(|bytes| bytes > needed.saturating_add(WASTE_BYTES_MIN));
    let lacks_room = directory.is_tight() || is_wasteful()? && directory.admit_reclaim(needed).is_err();
    if lacks_room && directory.supports_holes() {
        let mut in_place = InPlace::new(store, must_stop)?;
        if in_place.punch()? {
            return if directory.is_short() || is_wasteful()? { in_place.pack(live_bytes) } else { Ok(()) };
        }
    }
    if !is_wasteful()? {
        return Ok(());
    }
    directory.admit_reclaim(needed)?;
    copy(store, must_stop)
}

/// The most live data with which [`run`] returns space.
pub(super) fn limit(directory: &Directory, free_bytes: u64) -> Option<u64> {
    if directory.supports_holes() {
        // Without its reserve, the store cannot commit a deletion.
        return (free_bytes < RESERVE_BYTES).then_some(0);
    }
    let worthwhile = directory.store_bytes().ok()?.saturating_sub(WASTE_BYTES_MIN);
    Some(worthwhile.min(free_bytes.saturating_sub(RESERVE_BYTES)) / 2)
}

fn copy(store: &RedbKvStore, must_stop: &dyn Fn() -> bool) -> Result<()> {
    let commits = &store.commits;
    *commits.writer()?.changed() = Some(Changed::default());
    let (mut writer, tree) = match replace(store, must_stop) {
        Ok(Some(replaced)) => replaced,
        stopped => {
            let stopped = stopped.map(|_| commits.directory.discard_replacement());
            let stopped = stopped.map_err(|error| abandon(&commits.directory, error));
            *commits.writer()?.changed() = None;
            return stopped;
        }
    };
    *writer.changed() = None;
    let old = commits.current();
    old.tree.retire();
    let advanced = writer.advance(commits.directory.sync().map(|()| tree));
    // Closing the old file frees its space, which writes must not wait for.
    drop(writer);
    drop(old);
    advanced
}

/// Renames a complete copy to the store's file, and returns it with the lock that keeps it current. Returns `None` if it was stopped.
fn replace<'a>(store: &'a RedbKvStore, must_stop: &dyn Fn() -> bool) -> Result<Option<(Writer<'a>, Tree)>> {
    let directory = &store.commits.directory;
    let file: Arc<dyn StorageBackend> = PacedFile::wrap(directory.create_replacement()?, &directory.pauses);
    if !copy_all(store, Arc::clone(&file), must_stop)? {
        return Ok(None);
    }
    let mut tree = Tree::open(file, directory.store_path(), store.settings)?;
    for round in 1..=ROUNDS_MAX {
        if must_stop() {
            return Ok(None);
        }
        let mut writer = store.commits.exclusive()?;
        let Changed { keys, value_bytes, .. } = take_changed(&mut writer)?;
        let is_last = keys.len() <= round * LAST_KEYS && value_bytes <= round * LAST_BYTES;
        let writer = is_last.then_some(writer);
        tree = copy_keys(store, tree, keys)?;
        if let Some(writer) = writer {
            return directory.install_replacement().map(|()| Some((writer, tree)));
        }
    }
    Err(outpaced())
}

/// Copies every pair. Afterwards, the file differs from the store only in the changed keys. Returns false if it was stopped.
fn copy_all(store: &RedbKvStore, file: Arc<dyn StorageBackend>, must_stop: &dyn Fn() -> bool) -> Result<bool> {
    let directory = &store.commits.directory;
    let settings = Settings { cache_bytes: REPLACEMENT_CACHE_BYTES, recovers_quickly: true };
    let (mut tree, mut copied) = (Tree::create(file, directory.store_path(), settings, &[])?, Bytes::new());
    while !must_stop() {
        let mut keys = take_changed(&mut store.commits.writer()?)?.keys;
        // The scans below will find the other changes.
        keys.retain(|key| *key <= copied);
        tree = copy_keys(store, tree, keys)?;
        let rest = KeyRange { start: Bound::Excluded(&copied[..]), ..KeyRange::ALL };
        let part = store.scan_within(rest, PART_KEYS, PART_BYTES, Direction::Forward)?;
        let bytes: usize = part.iter().map(|(key, value)| key.len() + value.len()).sum();
        directory.check_space(2 * bytes as u64)?;
        tree = tree.append(&part)?;
        let Some((last, _)) = part.last().filter(|_| part.len() == PART_KEYS || bytes >= PART_BYTES) else {
            // Every commit is durable, so closing has nothing to write.
            tree.retire();
            return Ok(true);
        };
        copied = last.clone();
    }
    Ok(false)
}

/// Gives these keys their current values in the copy.
fn copy_keys(store: &RedbKvStore, mut tree: Tree, mut keys: Vec<Bytes>) -> Result<Tree> {
    keys.sort_unstable();
    keys.dedup();
    let (mut keys, mut part, mut bytes) = (keys.into_iter(), Vec::new(), 0);
    while let Some(key) = keys.next() {
        let value = store.get(&key)?;
        bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        part.push((key, value));
        if bytes >= PART_BYTES || part.len() == PART_KEYS || keys.len() == 0 {
            store.commits.directory.check_space((2 * bytes + PAGE * part.len()) as u64)?;
            (tree, bytes) = (tree.apply(&std::mem::take(&mut part))?, 0);
        }
    }
    Ok(tree)
}

fn take_changed(writer: &mut Writer<'_>) -> Result<Changed> {
    writer.changed().as_mut().map(std::mem::take).ok_or_else(outpaced)
}

fn outpaced() -> Error {
    Error::backend("writes arrive faster than they can be copied to a smaller file; the store is unchanged")
}
