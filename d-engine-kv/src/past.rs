//! Earlier revisions, as far as history is kept: what keys held, and what changed.
//!
//! Each change leaves the record before it, by key and revision, and its key by revision. So the record of a key at revision R is
//! the one before its first change after R; without such a change it is the present one. Reads of the present never look here.

use bytes::Bytes;
use d_engine_core::command::KeySpan;
use d_engine_core::{Direction, Error, KvReject, KvStore, KvView, Reader, Result, WriteBatch};

use crate::layout::{Bookkeeping, Place, StoreRange, VersionKey, revision_key, store_key, version_key, version_stem};
use crate::overlay::Change;
use crate::record::Record;
use crate::scan::{Present, Scan};
use crate::tables::Settings;

const SUBJECT: &str = "key-value history";
/// Bytes of records after which a reader of changes has enough.
const BYTES_AT_ONCE: usize = 1 << 20;

/// Adds the history of a chunk's changes to its batch. That includes changes that the same chunk compacts, because a paginated read
/// may hold an earlier revision.
pub(crate) fn keep(changes: &[Change], batch: &mut WriteBatch) {
    for group in changes.chunk_by(|left, right| left.revision == right.revision) {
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

/// Checks that a revision other than the current one can be read.
pub(crate) fn check(revision: u64, book: &Bookkeeping, settings: &Settings) -> Result<(), KvReject> {
    if revision > book.revision {
        return Err(KvReject::FutureRevision { revision, current: book.revision });
    }
    let first_revision = settings.history.ok_or(KvReject::NoHistory)?.first_revision();
    if revision < first_revision { Err(KvReject::Compacted { revision, first_revision }) } else { Ok(()) }
}

/// The stored record that the first change of a key after `revision` has replaced; `None`: there was no such change.
pub(crate) fn replaced_after(view: &dyn KvView, stem: &[u8], revision: u64) -> Result<Option<Bytes>> {
    let range = StoreRange::versions_from(stem, revision.saturating_add(1));
    let found = view.scan(range.behind(None, Direction::Forward), 1, Direction::Forward)?;
    Ok(found.into_iter().next().map(|(_, replaced)| replaced))
}

/// A record that history holds; nothing stands for a key that did not exist.
pub(crate) fn decode(replaced: Bytes) -> Result<Option<Record>> {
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

pub(crate) fn revision_of(stored: &[u8]) -> Result<u64> {
    match Place::of(stored) {
        Some(Place::Revision(revision)) => Ok(revision),
        _ => Err(missing()),
    }
}

pub(crate) fn missing() -> Error {
    Error::corrupt(format!("{SUBJECT}: a history key is malformed or missing"))
}

/// The keys that a revision has changed.
pub(crate) struct KeysOf<'a>(Reader<'a>);

impl<'a> KeysOf<'a> {
    pub(crate) fn new(stored: &'a [u8]) -> Self {
        Self(Reader::new(stored, SUBJECT))
    }

    /// The stored form of the remaining keys.
    pub(crate) fn unread(&self) -> &[u8] {
        self.0.rest()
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
