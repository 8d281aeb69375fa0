//! The replicated state as snapshots and digests contain it: with its history by key, however the store has laid that out.

use bytes::Bytes;
use d_engine_core::{Direction, KvView, Reader, Result};

use crate::format::layout::{BY_REVISION_KEY, StoreRange, VersionKey, is_table_key, version_key, version_stem};
use crate::format::record::Record;
use crate::format::revision_list::{RevisionList, list_key};
use crate::history::past::{missing, predecessor, written_at};
use crate::store::merge::{Merged, merge, until_none};
use crate::store::scan::Scan;
use crate::tables::Settings;

/// The memory for the keys that have history. The records that follow the last key that fits are read a second time.
const HEADS_BYTES_MAX: usize = 8 << 20;

type Visit<'a> = &'a mut dyn FnMut(Bytes, Bytes) -> Result<()>;

/// Calls `f` with the tables, the records and the retained history, in key order.
pub(crate) fn each_pair(view: &dyn KvView, f: Visit<'_>) -> Result<()> {
    let mut tables = scan(view, StoreRange::internal());
    while let Some((key, value)) = tables.next_pair()? {
        if is_table_key(&key) {
            f(key, value)?;
        }
    }
    let mut history = KeptHistory::of(view)?;
    let mut records = scan(view, StoreRange::users());
    while let Some((key, record)) = records.next_pair()? {
        history.note(&key[1..], &record)?;
        f(key, record)?;
    }
    history.each(f)
}

/// The retained history of a view. It needs to [see](Self::note) every record first, because the chains of inline records start there.
pub(crate) struct KeptHistory<'a> {
    view: &'a dyn KvView,
    /// `None` if history is off.
    compacted: Option<u64>,
    has_chains: bool,
    /// The keys that have changed since the compaction: `(key length u32 | key | mod revision u64)…`.
    heads: Vec<u8>,
    /// The records for which `heads` had no room.
    unnoted: Option<StoreRange>,
}

impl<'a> KeptHistory<'a> {
    pub(crate) fn of(view: &'a dyn KvView) -> Result<Self> {
        let compacted = Settings::load(view)?.history.map(|kept| kept.compacted);
        let has_chains = compacted.is_some() && view.get(BY_REVISION_KEY)?.is_some();
        Ok(Self { view, compacted, has_chains, heads: Vec::new(), unnoted: None })
    }

    /// Takes note of the next record, in key order.
    pub(crate) fn note(&mut self, user_key: &[u8], record: &[u8]) -> Result<()> {
        if !self.has_chains || self.unnoted.is_some() {
            return Ok(());
        }
        let revision = Record::mod_revision_of(record)?;
        if Some(revision) <= self.compacted {
            return Ok(());
        }
        if self.heads.len() + 4 + user_key.len() + 8 > HEADS_BYTES_MAX {
            self.unnoted = Some(StoreRange::of_keys(user_key, None));
        } else {
            list_key(user_key, &mut self.heads);
            self.heads.extend_from_slice(&revision.to_le_bytes());
        }
        Ok(())
    }

    /// Calls `f` with the replaced records by key, and then with the plain lists.
    pub(crate) fn each(self, f: Visit<'_>) -> Result<()> {
        let Some(compacted) = self.compacted else { return Ok(()) };
        self.each_version(compacted, f)?;
        let mut lists = scan(self.view, StoreRange::revisions(compacted.saturating_add(1), u64::MAX));
        while let Some((key, list)) = lists.next_pair()? {
            f(key, RevisionList::decode(list)?.keys)?;
        }
        Ok(())
    }

    fn each_version(&self, compacted: u64, f: Visit<'_>) -> Result<()> {
        let mut versions = scan(self.view, StoreRange::versions());
        let mut previous = Bytes::new();
        for merged in merge(until_none(|| versions.next_pair()), self.heads(compacted), Direction::Forward) {
            match merged? {
                Merged::Changed { key, change, .. } => self.each_inline(&key, change, &previous, compacted, f)?,
                Merged::Stored((key, _)) if VersionKey::of(&key).is_some_and(|key| key.revision <= compacted) => {}
                Merged::Stored((key, record)) => {
                    if self.has_chains {
                        self.each_inline(&key, written_at(&record)?, &previous, compacted, f)?;
                        previous = key.clone();
                    }
                    f(key, record)?;
                }
            }
        }
        Ok(())
    }

    /// Yields the mod revision of each current record that has history, under a key that follows all of its versions.
    fn heads(&self, compacted: u64) -> impl Iterator<Item = Result<(Bytes, u64)>> {
        let head = |user_key: &[u8], revision| Some((version_key(version_stem(user_key), u64::MAX), revision));
        let mut noted = Reader::new(&self.heads, "list of changed keys");
        let mut unnoted = self.unnoted.clone().map(|range| scan(self.view, range));
        until_none(move || {
            if !noted.rest().is_empty() {
                return Ok(head(noted.bytes()?, noted.u64()?));
            }
            while let Some((key, record)) = unnoted.as_mut().map_or(Ok(None), Scan::next)? {
                if record.mod_revision > compacted {
                    return Ok(head(&key, record.mod_revision));
                }
            }
            Ok(None)
        })
    }

    /// Calls `f` with the inline records that sort between the version keys `previous` and `next`. The record of `next` was written
    /// at `revision`.
    fn each_inline(
        &self,
        next: &Bytes,
        mut revision: u64,
        previous: &[u8],
        compacted: u64,
        f: Visit<'_>,
    ) -> Result<()> {
        let stem = VersionKey::of(next).ok_or_else(missing)?.stem;
        let visited = VersionKey::of(previous).filter(|key| key.stem == stem).map_or(compacted, |key| key.revision);
        let user_key = VersionKey::into_user_key(next.clone());
        let mut chain = Vec::new();
        while revision > visited {
            let record = predecessor(self.view, &user_key, revision)?;
            let key = version_key(stem.to_vec(), revision);
            revision = written_at(&record)?;
            chain.push((key, record));
        }
        chain.into_iter().rev().try_for_each(|(key, record)| f(key, record))
    }
}

fn scan(view: &dyn KvView, range: StoreRange) -> Scan<'_> {
    Scan::new(view, range, Direction::Forward, usize::MAX)
}
