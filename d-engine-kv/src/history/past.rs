//! Reads of past revisions within the retained history: earlier values, and what changed.
//!
//! Each change stores the previous record under its key and revision, and lists its key under the revision. A key's
//! record at revision R is therefore the previous record of its first change after R, or the current record if there is
//! no such change. Reads of the current revision never use this data.

use bytes::Bytes;
use d_engine_core::{Direction, Error, KvReject, KvStore, KvView, Reader, Result, WriteBatch};

use crate::format::history_ops::HistoryOps;
use crate::format::layout::{Bookkeeping, Place, StoreRange, VersionKey, version_stem, with_store_key};
use crate::format::record::Record;
use crate::history::change::Change;
use crate::store::scan::Scan;
use crate::tables::Settings;

const SUBJECT: &str = "key-value history";

/// Adds the history of a chunk's changes to its batch. That includes changes that the same chunk compacts, because a paginated read
/// may hold an earlier revision.
pub(crate) fn keep(changes: &[Change], store: &dyn KvStore, batch: &mut WriteBatch) {
    let mut ops = HistoryOps::for_changes(changes.len());
    for group in changes.chunk_by(|left, right| left.revision == right.revision) {
        let revision = group[0].revision;
        group.iter().for_each(|change| ops.put_version(&change.key[1..], revision, change.prev.as_ref()));
        ops.put_list(revision, group.iter().map(|change| &change.key[1..]));
    }
    ops.add_to(batch, store.copies_short_values());
}

/// Checks that a revision other than the current one can be read.
pub(crate) fn check(revision: u64, book: &Bookkeeping, settings: &Settings) -> Result<(), KvReject> {
    if revision > book.revision {
        return Err(KvReject::FutureRevision { revision, current: book.revision });
    }
    let first_revision = settings.history.ok_or(KvReject::NoHistory)?.first_revision();
    if revision < first_revision { Err(KvReject::Compacted { revision, first_revision }) } else { Ok(()) }
}

/// Returns the record that a user's key had at `revision`.
pub(crate) fn record_at(view: &dyn KvView, key: &[u8], revision: u64) -> Result<Option<Record>> {
    match replaced_after(view, &version_stem(key), revision)? {
        Some(replaced) => decode(replaced),
        None => with_store_key(key, |key| view.get(key))?.map(Record::decode).transpose(),
    }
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
