//! Iterates over a range of the store without loading all of it into memory.

use bytes::Bytes;
use d_engine_core::{Direction, Error, KeyRange, KvStore, KvView, Result};

use crate::format::layout::{StoreRange, user_key};
use crate::format::record::Record;

/// The contents that replace those of a store.
pub(crate) type Pairs<'a> = dyn Iterator<Item = Result<(Bytes, Bytes)>> + 'a;

/// Walks a range in steps that are bounded in number and, by what the last step has shown, in bytes: a step of large
/// values would otherwise fill the memory.
pub(crate) struct Scan<'a> {
    view: &'a dyn KvView,
    range: StoreRange,
    direction: Direction,
    step: usize,
    largest_step: usize,
    /// How many pairs the caller may still ask for.
    wanted: usize,
    pending: std::vec::IntoIter<(Bytes, Bytes)>,
    last: Option<Bytes>,
    ended: bool,
}

impl<'a> Scan<'a> {
    const FIRST_STEP: usize = 16;
    const LARGEST_STEP: usize = 1_024;
    const STEP_BYTES: usize = 256 * 1024;
    /// Bounds the step in which large values follow small ones.
    const STEP_BYTES_MAX: usize = 2 << 20;

    /// A walk of at most `wanted` pairs.
    pub(crate) fn new(view: &'a dyn KvView, range: StoreRange, direction: Direction, wanted: usize) -> Self {
        let ended = range.behind(None, direction).is_empty();
        let pending = Vec::new().into_iter();
        let (step, largest_step) = (Self::FIRST_STEP, Self::LARGEST_STEP);
        Self { view, range, direction, step, largest_step, wanted, pending, last: None, ended }
    }

    /// Limits the steps, so that a caller that stops after about `pairs` pairs has not read many more.
    pub(crate) fn expecting(self, pairs: usize) -> Self {
        Self { largest_step: (pairs / 8).clamp(Self::FIRST_STEP, Self::LARGEST_STEP), ..self }
    }

    /// The next user key and its record.
    pub(crate) fn next(&mut self) -> Result<Option<(Bytes, Record)>> {
        let Some((key, value)) = self.next_pair()? else {
            return Ok(None);
        };
        Ok(Some((user_key(&key), Record::decode(value)?)))
    }

    /// The next pair as the store holds it.
    pub(crate) fn next_pair(&mut self) -> Result<Option<(Bytes, Bytes)>> {
        self.next_pair_if(|_| true)
    }

    /// The next pair, if its key is accepted.
    pub(crate) fn next_pair_if(&mut self, accepts: impl FnOnce(&[u8]) -> bool) -> Result<Option<(Bytes, Bytes)>> {
        if self.must_fetch() {
            self.fetch()?;
        }
        let is_accepted = self.pending.as_slice().first().is_some_and(|(key, _)| accepts(key));
        Ok(if is_accepted { self.pending.next() } else { None })
    }

    /// Whether the next pair requires another read of the store.
    pub(crate) fn must_fetch(&self) -> bool {
        self.pending.len() == 0 && !self.ended
    }

    /// Whether the rest of the range ends within the current step.
    pub(crate) fn fits_one_step(&mut self) -> Result<bool> {
        self.next_pair_if(|_| false).map(|_| self.ended)
    }

    fn fetch(&mut self) -> Result<()> {
        let limit = self.step.min(self.wanted);
        let range = self.range.behind(self.last.as_ref(), self.direction);
        let pairs = if limit == 0 || range.is_empty() {
            Vec::new()
        } else {
            self.view.scan_within(range, limit, Self::STEP_BYTES_MAX, self.direction)?
        };
        self.wanted -= pairs.len().min(self.wanted);
        let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        self.ended = pairs.len() < limit && bytes < Self::STEP_BYTES_MAX || limit == 0;
        self.step = if bytes < Self::STEP_BYTES { self.step * 4 } else { self.step / 4 }.clamp(1, self.largest_step);
        if let Some((key, _)) = pairs.last() {
            self.last = Some(key.clone());
        }
        self.pending = pairs.into_iter();
        Ok(())
    }
}

/// Returns what `read` finds in a point-in-time view of a store that has views.
pub(crate) fn read_view<T>(store: &dyn KvStore, read: impl Fn(&dyn KvView) -> Result<T>) -> Result<T> {
    let mut found = None;
    store.with_view(&mut |view| {
        found = Some(read(view)?);
        Ok(())
    })?;
    found.ok_or_else(|| Error::backend("KvStore::with_view returned true without calling its closure"))
}

/// A view of the live store. Reads are consistent with each other only while nothing writes to it.
pub(crate) struct Present<'a>(pub(crate) &'a dyn KvStore);

impl KvView for Present<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.0.get(key)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.0.scan(range, limit, direction)
    }

    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.0.scan_within(range, limit, bytes, direction)
    }
}
