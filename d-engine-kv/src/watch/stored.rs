//! Reads past changes from the store's history, for watchers that the buffer in memory cannot serve.

use std::ops::RangeInclusive;

use bytes::Bytes;
use d_engine_core::command::KeySpan;
use d_engine_core::{Direction, KvStore, KvView, Result};

use crate::format::layout::{StoreRange, store_key};
use crate::format::record::Record;
use crate::format::revision_list::RevisionList;
use crate::history::change::Change;
use crate::history::holds::Holds;
use crate::history::past::{HistoryLayout, by_key, record_at, replaced_at, revision_of};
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
    let pages = match rest {
        Some(rest) => {
            holds.renew(from - 1, None, None);
            reading.page(from, RevisionList::plain(rest)).map(|page| vec![page])
        }
        None => reading.pages(revisions),
    };
    // Checked last, and before any error, because a compaction may have removed a part of the changes while they were read.
    let kept = Settings::load(&view)?.history;
    kept.is_some_and(|kept| kept.compacted < from || holds.is_held(from - 1)).then_some(pages).transpose()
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

    fn pages(&mut self, revisions: RangeInclusive<u64>) -> Result<Vec<Page>> {
        let range = StoreRange::revisions(*revisions.start(), revisions.end().saturating_add(1));
        let mut scan = Scan::new(self.view, range, Direction::Forward, usize::MAX);
        let mut pages = Vec::new();
        while !self.is_full()
            && let Some((stored, list)) = scan.next_pair()?
        {
            pages.push(self.page(revision_of(&stored)?, RevisionList::decode(list)?)?);
        }
        Ok(pages)
    }

    fn page(&mut self, revision: u64, list: RevisionList) -> Result<Page> {
        let mut page = Page { revision, keys: list.keys.clone(), changes: Vec::new(), next: None };
        if let Some(key) = self.span.single_key()
            && list.keys.len() > BYTES_AT_ONCE / 16
        {
            // A lookup is cheaper than searching a long list, which never has inline records.
            if let Some(prev) = by_key(self.view, key, revision)? {
                page.changes.push((0, self.change(key, revision, prev)?));
            }
            self.keys_left = 0;
            return Ok(page);
        }
        let mut listed = list.changes();
        while let offset = (list.keys.len() - listed.unread_key_bytes()) as u64
            && let Some((key, inline)) = listed.next()?
        {
            if self.span.contains(key) {
                if self.is_full() && !page.changes.is_empty() {
                    page.next = Some(offset);
                    break;
                }
                let prev = match inline {
                    Some(record) => Bytes::copy_from_slice(record),
                    None => replaced_at(self.view, key, revision)?,
                };
                page.changes.push((offset, self.change(key, revision, prev)?));
            }
            self.keys_left = self.keys_left.saturating_sub(1);
        }
        // The page's keys share their allocation with the inline records.
        self.bytes += list.records.len();
        Ok(page)
    }

    fn change(&mut self, key: &[u8], revision: u64, prev: Bytes) -> Result<Change> {
        let prev = Some(prev).filter(|prev| !prev.is_empty());
        // A key that has changed again is probably busy, so the scan comes first in either layout.
        let record = record_at(self.view, key, revision, HistoryLayout::ByKey)?.map(Record::into_bytes);
        self.bytes += [&record, &prev].into_iter().flatten().map(Bytes::len).sum::<usize>();
        Ok(Change { revision, key: store_key(key), record, prev })
    }
}
