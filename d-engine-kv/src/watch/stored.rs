//! Reads past changes from the store's history, for watchers that the buffer in memory cannot serve.

use std::ops::RangeInclusive;

use bytes::Bytes;
use d_engine_core::command::KeySpan;
use d_engine_core::{Direction, KvStore, KvView, Reader, Result};

use crate::format::layout::{StoreRange, store_key, version_key, version_stem};
use crate::history::change::Change;
use crate::history::holds::Holds;
use crate::history::past::{replaced_after, revision_of};
use crate::store::scan::{Present, Scan};
use crate::tables::Settings;

/// A read ends once its records reach this many bytes.
const BYTES_AT_ONCE: usize = 1 << 20;

/// Consecutive changes of one revision.
pub(super) struct Page {
    pub(super) revision: u64,
    /// The revision's list of keys, from the start of the page on.
    pub(super) keys: Bytes,
    /// Each change with the offset of its key in `keys`.
    pub(super) changes: Vec<(u64, Change)>,
    /// The offset of the next watched key, if the revision has more than the page holds.
    pub(super) next: Option<u64>,
}

/// Reads the changes in `span` during `revisions`, up to about `limit` changes and 1 MiB. `rest` is what remains of the first
/// revision's list of keys, if a part was read before. Returns `None` if the changes are not kept. The store may be written meanwhile.
pub(super) fn read(
    store: &dyn KvStore,
    holds: &Holds,
    span: &KeySpan,
    revisions: RangeInclusive<u64>,
    rest: Option<Bytes>,
    limit: usize,
) -> Result<Option<Vec<Page>>> {
    let (view, from) = (Present(store), *revisions.start());
    let mut reading = Reading { view: &view, span, keys_left: limit, bytes: 0 };
    let mut pages = Vec::new();
    if let Some(rest) = rest {
        holds.renew(from - 1, None, None);
        pages.push(reading.page(from, rest)?);
    } else {
        let range = StoreRange::revisions(from, revisions.end().saturating_add(1));
        let mut scan = Scan::new(&view, range, Direction::Forward, usize::MAX);
        while !reading.is_full()
            && let Some((stored, keys)) = scan.next_pair()?
        {
            pages.push(reading.page(revision_of(&stored)?, keys)?);
        }
    }
    // Checked last, because a compaction may have removed a part of the changes while they were read.
    let kept = Settings::load(&view)?.history;
    Ok(kept.is_some_and(|kept| kept.compacted < from || holds.is_held(from - 1)).then_some(pages))
}

struct Reading<'a> {
    view: &'a dyn KvView,
    span: &'a KeySpan,
    keys_left: usize,
    bytes: usize,
}

impl Reading<'_> {
    fn is_full(&self) -> bool {
        self.keys_left == 0 || self.bytes >= BYTES_AT_ONCE
    }

    fn page(&mut self, revision: u64, keys: Bytes) -> Result<Page> {
        let (mut changes, mut next) = (Vec::new(), None);
        let mut reader = Reader::new(&keys, "key-value history");
        if let Some(key) = self.span.single_key()
            && keys.len() > BYTES_AT_ONCE / 16
        {
            // A look-up is cheaper than searching a long list.
            if self.view.get(&version_key(version_stem(key), revision))?.is_some() {
                changes.push((0, self.change(key, revision)?));
            }
            self.keys_left = 0;
            return Ok(Page { revision, keys, changes, next });
        }
        while !reader.rest().is_empty() {
            let (offset, key) = ((keys.len() - reader.rest().len()) as u64, reader.bytes()?);
            if self.span.contains(key) {
                if self.is_full() && !changes.is_empty() {
                    next = Some(offset);
                    break;
                }
                changes.push((offset, self.change(key, revision)?));
            }
            self.keys_left = self.keys_left.saturating_sub(1);
        }
        Ok(Page { revision, keys, changes, next })
    }

    fn change(&mut self, key: &[u8], revision: u64) -> Result<Change> {
        let (stored, stem) = (store_key(key), version_stem(key));
        let prev = self.view.get(&version_key(stem.clone(), revision))?.filter(|prev| !prev.is_empty());
        // The order matters: if the key changes in between, the second read finds its previous record.
        let present = self.view.get(&stored)?;
        let record = match replaced_after(self.view, &stem, revision)? {
            Some(replaced) => Some(replaced).filter(|replaced| !replaced.is_empty()),
            None => present,
        };
        self.bytes += [&record, &prev].into_iter().flatten().map(Bytes::len).sum::<usize>();
        Ok(Change { revision, key: stored, record, prev })
    }
}
