//! Earlier revisions, as far as history is kept: what keys held, and what changed.
//!
//! Each change leaves the record before it, by key and revision, and its key by revision. So the record of a key at revision R is
//! the one before its first change after R; without such a change it is the present one. Reads of the present never look here.

use std::cmp::Ordering;

use bytes::Bytes;
use d_engine_core::command::KeySpan;
use d_engine_core::{Direction, Error, KvReject, KvStore, KvView, Reader, Result, SHORT_VALUE_MAX, WriteBatch};

use crate::layout::{Bookkeeping, Place, StoreRange, VersionKey, revision_key, store_key, version_key, version_stem};
use crate::overlay::Change;
use crate::record::Record;
use crate::scan::{Present, Scan};
use crate::tables::{Kept, Settings, Tables};

const SUBJECT: &str = "key-value history";
/// Changes that a chunk with a compaction removes at once; later chunks remove the rest.
const REMOVED_AT_ONCE: usize = 64 * 1024;
/// Changes that any other chunk removes, besides as many as it makes.
const REMOVED_BY_CHUNK: usize = 256;
/// Bytes of records after which a reader of changes has enough.
const BYTES_AT_ONCE: usize = 1 << 20;
/// Records of one key that are passed over one by one before the next key is looked for.
const PASSED_MAX: usize = 32;

/// Adds the history of a chunk's changes to its batch.
pub(crate) fn keep(changes: &[Change], kept: &Kept, batch: &mut WriteBatch) {
    let first = changes.partition_point(|change| change.revision <= kept.compacted);
    for group in changes[first..].chunk_by(|left, right| left.revision == right.revision) {
        let revision = group[0].revision;
        let mut keys = Vec::with_capacity(group.iter().map(|change| 4 + change.key.len()).sum());
        for change in group {
            let key = &change.key[1..];
            batch.put(version_key(version_stem(key), revision), change.prev.clone().unwrap_or_default());
            keys.extend_from_slice(&(key.len() as u32).to_le_bytes());
            keys.extend_from_slice(key);
        }
        batch.put(revision_key(revision), keys);
    }
}

/// Removes a part of the history that is not kept any more, in the batch of a chunk that makes `changes` changes. What is left of it
/// is no part of the state: nobody reads it.
pub(crate) fn remove_old(
    store: &dyn KvStore,
    tables: &mut Tables,
    changes: usize,
    batch: &mut WriteBatch,
) -> Result<()> {
    let has_compacted = tables.has_compacted();
    if !has_compacted && !tables.has_old_history {
        return Ok(());
    }
    let mut left = if has_compacted { REMOVED_AT_ONCE } else { REMOVED_BY_CHUNK.saturating_add(changes) };
    let view = Present(store);
    let mut scan = Scan::new(&view, tables.settings.compacted_revisions(), Direction::Forward, usize::MAX);
    while left > 0 {
        let Some((stored, keys)) = scan.next_pair()? else {
            tables.has_old_history = false;
            return Ok(());
        };
        let revision = revision_of(&stored)?;
        for key in KeysOf::new(&keys) {
            batch.delete(version_key(version_stem(key?), revision));
            left = left.saturating_sub(1);
        }
        batch.delete(stored);
    }
    tables.has_old_history = true;
    Ok(())
}

/// Whether the state of `revision` can be read; `Ok(true)`: it is the present one.
pub(crate) fn check(revision: u64, book: &Bookkeeping, settings: &Settings) -> Result<bool, KvReject> {
    if revision == 0 || revision == book.revision {
        return Ok(true);
    }
    if revision > book.revision {
        return Err(KvReject::FutureRevision { revision, current: book.revision });
    }
    let first_revision = settings.history.ok_or(KvReject::NoHistory)?.first_revision();
    if revision < first_revision { Err(KvReject::Compacted { revision, first_revision }) } else { Ok(false) }
}

/// Calls `f` with the keys of a range and their records as they were at `revision`, until it returns false.
pub(crate) fn each_at(
    view: &dyn KvView,
    range: &StoreRange,
    direction: Direction,
    revision: u64,
    f: &mut dyn FnMut(Bytes, Record) -> bool,
) -> Result<()> {
    let mut present = Scan::new(view, range.clone(), direction, usize::MAX);
    let mut versions = Versions::new(view, StoreRange::versions_of(range), direction, revision);
    let (mut next, mut changed) = (present.next()?, versions.next()?);
    loop {
        let order = match (&next, &changed) {
            (None, None) => return Ok(()),
            (None, Some(_)) => Ordering::Greater,
            (Some(_), None) => Ordering::Less,
            (Some((present, _)), Some((changed, _))) if direction == Direction::Forward => present.cmp(changed),
            (Some((present, _)), Some((changed, _))) => changed.cmp(present),
        };
        if order == Ordering::Equal {
            next = present.next()?;
        }
        let found = if order == Ordering::Less {
            std::mem::replace(&mut next, present.next()?)
        } else {
            let changed = std::mem::replace(&mut changed, versions.next()?);
            changed.and_then(|(key, record)| record.map(|record| (key, record)))
        };
        if let Some((key, record)) = found
            && !f(key, record)
        {
            return Ok(());
        }
    }
}

/// The keys of a range that have changed since a revision, with their records then.
struct Versions<'a> {
    view: &'a dyn KvView,
    range: StoreRange,
    direction: Direction,
    revision: u64,
    scan: Scan<'a>,
    /// The last key, whose other records are passed over.
    stem: Vec<u8>,
    passed: usize,
}

impl<'a> Versions<'a> {
    fn new(view: &'a dyn KvView, range: StoreRange, direction: Direction, revision: u64) -> Self {
        let scan = Scan::new(view, range.clone(), direction, usize::MAX);
        Self { view, range, direction, revision, scan, stem: Vec::new(), passed: 0 }
    }

    /// The next key, and its record at the revision if it existed.
    fn next(&mut self) -> Result<Option<(Bytes, Option<Record>)>> {
        while let Some((stored, replaced)) = self.scan.next_pair()? {
            let key = VersionKey::of(&stored).ok_or_else(missing)?;
            if key.stem == self.stem {
                self.passed += 1;
                if self.passed == PASSED_MAX {
                    self.range = self.range.clone().behind_stem(&self.stem, self.direction);
                    self.scan = Scan::new(self.view, self.range.clone(), self.direction, usize::MAX);
                }
                continue;
            }
            (self.stem, self.passed) = (key.stem.to_vec(), 0);
            let replaced = match self.direction {
                Direction::Forward if key.revision > self.revision => Some(detached(replaced)),
                _ => replaced_after(self.view, &self.stem, self.revision)?,
            };
            if let Some(replaced) = replaced {
                return Ok(Some((key.user_key(), decode(replaced)?)));
            }
        }
        Ok(None)
    }
}

/// A short record of a scan may share its memory with many versions that are passed over.
fn detached(record: Bytes) -> Bytes {
    if record.len() <= SHORT_VALUE_MAX { Bytes::copy_from_slice(&record) } else { record }
}

/// The stored record that the first change of a key after `revision` has replaced; `None`: there was no such change.
fn replaced_after(view: &dyn KvView, stem: &[u8], revision: u64) -> Result<Option<Bytes>> {
    let range = StoreRange::versions_from(stem, revision.saturating_add(1));
    let found = view.scan(range.behind(None, Direction::Forward), 1, Direction::Forward)?;
    Ok(found.into_iter().next().map(|(_, replaced)| replaced))
}

/// A record that history holds; nothing stands for a key that did not exist.
fn decode(replaced: Bytes) -> Result<Option<Record>> {
    if replaced.is_empty() { Ok(None) } else { Record::decode(replaced).map(Some) }
}

/// Some changes of the past.
pub(crate) struct PastChanges {
    /// In order.
    pub(crate) changes: Vec<Change>,
    /// The last revision that was looked at.
    pub(crate) until: u64,
}

/// Reads what has changed in `span` from revision `from` on, up to about `limit` changes of any keys and a few MiB; `None`: the
/// changes are not kept. The store may be written meanwhile.
pub(crate) fn changes(store: &dyn KvStore, span: &KeySpan, from: u64, limit: usize) -> Result<Option<PastChanges>> {
    let view = Present(store);
    let mut found = PastChanges { changes: Vec::new(), until: from.saturating_sub(1) };
    let mut scan = Scan::new(&view, StoreRange::revisions(from, u64::MAX), Direction::Forward, usize::MAX);
    let (mut looked_at, mut bytes) = (0, 0);
    while looked_at < limit && bytes < BYTES_AT_ONCE {
        let Some((stored, keys)) = scan.next_pair()? else { break };
        let revision = revision_of(&stored)?;
        for key in KeysOf::new(&keys) {
            let key = key?;
            looked_at += 1;
            if span.contains(key) {
                let change = change(&view, key, revision)?;
                bytes += [&change.record, &change.prev].into_iter().flatten().map(Bytes::len).sum::<usize>();
                found.changes.push(change);
            }
        }
        found.until = revision;
    }
    // Looked at last: what was removed before, while the above was read, is no change any more.
    let kept = Settings::load(&view)?.history;
    Ok(kept.is_some_and(|kept| kept.compacted < from).then_some(found))
}

fn change(view: &dyn KvView, key: &[u8], revision: u64) -> Result<Change> {
    let (stored, stem) = (store_key(key), version_stem(key));
    let prev = view.get(&version_key(stem.clone(), revision))?;
    // In this order: if the key is changed meanwhile, the second look finds what it was before.
    let present = view.get(&stored)?;
    let record = match replaced_after(view, &stem, revision)? {
        Some(replaced) => Some(replaced).filter(|replaced| !replaced.is_empty()),
        None => present,
    };
    Ok(Change { revision, key: stored, record, prev: prev.filter(|prev| !prev.is_empty()) })
}

/// Calls `f` with the history that is kept, as it is stored, in the order of the store.
pub(crate) fn each_kept(view: &dyn KvView, f: &mut dyn FnMut(Bytes, Bytes) -> Result<()>) -> Result<()> {
    let Some(kept) = Settings::load(view)?.history else { return Ok(()) };
    for range in [StoreRange::versions(), StoreRange::revisions(kept.compacted.saturating_add(1), u64::MAX)] {
        let mut scan = Scan::new(view, range, Direction::Forward, usize::MAX);
        while let Some((key, value)) = scan.next_pair()? {
            if VersionKey::of(&key).is_none_or(|version| version.revision > kept.compacted) {
                f(key, value)?;
            }
        }
    }
    Ok(())
}

/// That history in a snapshot is what it should be.
pub(crate) fn verify(place: Place<'_>, value: Bytes) -> Result<()> {
    match place {
        Place::Version => decode(value).map(drop),
        _ => KeysOf::new(&value).try_for_each(|key| key.map(drop)),
    }
}

fn revision_of(stored: &[u8]) -> Result<u64> {
    match Place::of(stored) {
        Some(Place::Revision(revision)) => Ok(revision),
        _ => Err(missing()),
    }
}

fn missing() -> Error {
    Error::corrupt(format!("{SUBJECT}: malformed history key"))
}

/// The keys that a revision has changed.
struct KeysOf<'a>(Reader<'a>);

impl<'a> KeysOf<'a> {
    fn new(stored: &'a [u8]) -> Self {
        Self(Reader::new(stored, SUBJECT))
    }
}

impl<'a> Iterator for KeysOf<'a> {
    type Item = Result<&'a [u8]>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.rest().is_empty() {
            return None;
        }
        let key = self.0.bytes();
        if key.is_err() {
            // Nothing behind it can be read.
            self.0 = Reader::new(&[], SUBJECT);
        }
        Some(key)
    }
}
