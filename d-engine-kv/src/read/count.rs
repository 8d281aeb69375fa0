//! Counts the keys of a range in a store that cannot do so itself.
//!
//! The writer keeps [`Segments`] current in memory, and ticks split those that have grown. That reads each new key once, so it begins
//! only when counts are expected. A start does not scan for them: a flush saves the segments, and after a crash or a snapshot they
//! come from the pass that measures the records.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_core::{Direction, KeyRange, KvStore, KvView, Result, WriteBatch};

use crate::format::layout::{Bookkeeping, StoreRange};
use crate::format::saved_figure::SavedFigure;
use crate::history::change::Change;
use crate::history::deferred::Deferred;
use crate::store::scan::read_view;
use crate::store::segments::{Cuts, Segments, TARGET_KEYS_MIN};

/// The saved index, whose body is the segments. Any other version is rebuilt.
const SAVED: SavedFigure = SavedFigure { key: b"\x05counts", version: 1 };
/// A reader takes its version as soon as it has opened its view, so a few are enough.
const VERSIONS_MAX: usize = 8;
/// Writes wait for the splits that a tick owes. They follow the writes of about as many keys as they read.
const OWED_SPLITS_MAX: u64 = 16;

/// The segments of the latest revisions. Every change to them holds the writer's lock.
pub(crate) struct CountIndex {
    /// Whether the store lacks `count_keys`.
    is_needed: bool,
    is_enabled: AtomicBool,
    /// The keys that have been created since the last tick.
    created: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Changes when the store's contents are replaced, after which the same revision may have other keys.
    generation: u64,
    /// Oldest first.
    versions: VecDeque<Version>,
}

/// Describes the revisions from `first` to `last`.
struct Version {
    first: u64,
    last: u64,
    segments: Arc<Segments>,
}

impl CountIndex {
    /// Resumes from the saved index if it describes this state. An outdated one still shows that counts are expected.
    pub(crate) fn open(store: &dyn KvStore, book: &Bookkeeping) -> Self {
        // No key is empty, so no pending deletion affects this range.
        let range = StoreRange::of_keys(b"", Some(b"\0"));
        let counted = read_view(store, |view| Ok(view.count_keys(range.behind(None, Direction::Forward))));
        let is_needed = !matches!(counted, Ok(Some(_)));
        let saved = if is_needed { store.get(SAVED.key).ok().flatten() } else { None };
        let decode = |saved: &Bytes| Segments::decode(SAVED.body(saved, book.revision)?, book.keys);
        let version = saved.as_ref().and_then(decode).map(|segments| Version::new(book.revision, segments));
        Self {
            is_needed,
            is_enabled: AtomicBool::new(saved.is_some()),
            created: AtomicU64::new(0),
            state: Mutex::new(State { generation: 0, versions: version.into_iter().collect() }),
        }
    }

    /// The write that saves the index, unless it is disabled, is too small to be used, or exceeds `value_len_max`.
    pub(crate) fn to_batch(&self, book: &Bookkeeping, value_len_max: usize) -> Option<WriteBatch> {
        let segments = self.current(book).filter(|segments| segments.len() > 2)?;
        SAVED.to_batch(book.revision, value_len_max, |body| segments.encode(body))
    }

    /// Enables the index after a large count. A count of all keys is cheap without it.
    pub(crate) fn note_count(&self, count: u64, book: &Bookkeeping) {
        if count > TARGET_KEYS_MIN && count != book.keys {
            self.enable();
        }
    }

    /// Enables the index in a store with history, if that requires no long read. History suggests the etcd API, which counts with
    /// every page.
    pub(crate) fn note_history(&self, book: &Bookkeeping) {
        if book.keys <= TARGET_KEYS_MIN {
            self.enable();
        }
    }

    fn enable(&self) {
        self.is_enabled.store(self.is_needed, Ordering::Relaxed);
    }

    /// A reader calls this before it opens its view. Returns `None` if the index is disabled.
    pub(crate) fn generation(&self) -> Option<u64> {
        self.is_enabled.load(Ordering::Relaxed).then(|| lock(&self.state).generation)
    }

    /// The segments for a reader's view.
    pub(crate) fn lookup(&self, generation: u64, revision: u64) -> Option<Arc<Segments>> {
        let state = lock(&self.state);
        let version = state.versions.iter().find(|version| (version.first..=version.last).contains(&revision))?;
        (generation == state.generation).then(|| Arc::clone(&version.segments))
    }

    /// The segments of the writer's state, which `book` describes, unless the index is disabled.
    pub(crate) fn current(&self, book: &Bookkeeping) -> Option<Arc<Segments>> {
        if !self.is_enabled.load(Ordering::Relaxed) {
            return None;
        }
        let revision = book.revision;
        let versions = &mut lock(&self.state).versions;
        // Later revisions belong to a write that has failed.
        versions.retain(|version| version.first <= revision);
        match versions.back_mut() {
            Some(newest) if newest.last >= revision => newest.last = revision,
            _ => *versions = [Version::new(revision, Segments::whole(book.keys))].into(),
        }
        versions.back().map(|newest| Arc::clone(&newest.segments))
    }

    /// Counts a chunk that leads from the [`current`](Self::current) segments to `revision`. This precedes the write, because a view
    /// can show the batch before the write returns.
    pub(crate) fn before_write(&self, current: &Segments, revision: u64, changes: &[Change], deferred: &[Deferred]) {
        let mut changed = None;
        let mut created = 0;
        for change in changes.iter().filter(|change| change.record.is_some() != change.prev.is_some()) {
            let growth = if change.record.is_some() { 1 } else { -1 };
            changed.get_or_insert_with(|| current.clone()).add(&change.key[1..], growth);
            created += u64::from(change.record.is_some());
        }
        self.created.fetch_add(created, Ordering::Relaxed);
        // Last, because they may have deleted keys that the changes created.
        for deletion in deferred {
            changed.get_or_insert_with(|| current.clone()).subtract(&deletion.tally);
        }
        let versions = &mut lock(&self.state).versions;
        if let Some(segments) = changed {
            if versions.len() == VERSIONS_MAX {
                versions.pop_front();
            }
            versions.push_back(Version::new(revision, segments));
        } else if let Some(newest) = versions.back_mut() {
            newest.last = revision;
        }
    }

    /// The splits that this tick must make even without spare time, or a bulk load would leave one huge segment behind.
    pub(crate) fn take_owed_splits(&self) -> u64 {
        self.created.swap(0, Ordering::Relaxed).div_ceil(TARGET_KEYS_MIN).min(OWED_SPLITS_MAX)
    }

    /// Splits a segment that is too large, and returns whether there was one. Nothing may write meanwhile. A segment that starts at
    /// `unsurveyed` is left to the survey.
    pub(crate) fn split(&self, view: &dyn KvView, book: &Bookkeeping, unsurveyed: Option<&[u8]>) -> Result<bool> {
        let Some(current) = self.current(book) else { return Ok(false) };
        let Some(segments) = current.split(view, unsurveyed)? else { return Ok(false) };
        self.refine(segments);
        Ok(true)
    }

    /// Uses the boundaries that another pass over the writer's state has found. In a store with history, a pass over all keys enables
    /// the index, since it requires no further read.
    pub(crate) fn cut(&self, cuts: &Cuts, book: &Bookkeeping, has_history: bool) {
        if has_history && cuts.starts_at_first_key() {
            self.enable();
        }
        if let Some(segments) = self.current(book).and_then(|current| current.cut(cuts)) {
            self.refine(segments);
        }
    }

    fn refine(&self, segments: Segments) {
        if let Some(newest) = lock(&self.state).versions.back_mut() {
            newest.segments = Arc::new(segments);
        }
    }

    /// Lets `replace` replace the store's contents. A view that is opened meanwhile may show either state, so it finds no segments.
    pub(crate) fn replacing<T>(&self, replace: impl FnOnce() -> T) -> T {
        lock(&self.state).versions.clear();
        let result = replace();
        lock(&self.state).generation += 1;
        result
    }
}

impl Version {
    fn new(revision: u64, segments: Segments) -> Self {
        Self { first: revision, last: revision, segments: Arc::new(segments) }
    }
}

/// A view that counts large ranges of user keys through the segments of its revision.
pub(crate) struct CountingView<'a> {
    pub(crate) view: &'a dyn KvView,
    pub(crate) segments: &'a Segments,
}

#[deny(clippy::missing_trait_methods, reason = "a default method would hide the view's own")]
impl KvView for CountingView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.view.get(key)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.view.scan(range, limit, direction)
    }

    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.view.scan_within(range, limit, bytes, direction)
    }

    fn count_keys(&self, range: KeyRange<'_>) -> Option<u64> {
        let KeyRange { start: Bound::Included(start), end: Bound::Excluded(end) } = range else { return None };
        let range = StoreRange::new(Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        if StoreRange::users().intersection(&range) != range {
            return None;
        }
        // After an error, the caller scans the range, and reports the error if it recurs.
        self.segments.count_if_large(self.view, &range).ok()?
    }

    fn visit_pairs(&self, range: KeyRange<'_>, f: &mut dyn FnMut(&[u8], &[u8])) -> bool {
        self.view.visit_pairs(range, f)
    }
}
