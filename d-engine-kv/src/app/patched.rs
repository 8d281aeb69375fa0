//! Reads the live store as of another point in time, without blocking its writer.
//!
//! A patch holds the value of every key that may differ in the store. The executor patches in its writes that are still in flight,
//! and a query the values that have been replaced since it began. No lock is held while the application's code runs, so code that
//! never returns neither delays writes nor keeps the store open.

use std::collections::BTreeMap;
use std::ops::{Bound, Deref};
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use d_engine_core::sync::{read_lock, write_lock};
use d_engine_core::{Direction, Error, KvStore, KvView, Result};

use super::rows::page_budget;
use super::supervision::{in_store, must_outwait};
use super::view::Rows as _;
use crate::store::merge::{Merged, directed, merge};
use crate::store::page::Page;
use crate::store::scan::Present;

const PAGE_ROWS_MAX: usize = 1024;

/// By full key.
pub(super) type Patches = BTreeMap<Vec<u8>, Patch>;

pub(super) struct Patch {
    /// `None` if the key does not exist.
    pub(super) value: Option<Bytes>,
    /// For the executor, the state that precedes the entry with this write.
    pub(super) base: u64,
}

/// The store, until its state machine is dropped.
pub(super) struct LiveStore(RwLock<Option<Arc<dyn KvStore>>>);

impl LiveStore {
    pub(super) fn new(store: Arc<dyn KvStore>) -> Self {
        Self(RwLock::new(Some(store)))
    }

    pub(super) fn close(&self) {
        write_lock(&self.0).take();
    }

    pub(super) fn read<T>(&self, read: impl Fn(&dyn KvView) -> Result<T>) -> Result<T> {
        let attempt = || {
            let store = read_lock(&self.0);
            read(&Present(store.as_deref().ok_or_else(|| Error::backend("the state machine has been closed"))?))
        };
        in_store(|| {
            loop {
                match attempt() {
                    Err(error) if must_outwait(&error) => std::thread::sleep(std::time::Duration::from_millis(50)),
                    found => return found,
                }
            }
        })
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.read(|view| Some(view).get(key))
    }

    /// Returns a page of rows. `patches` is called after each read of the store, so it covers every write that the read saw.
    pub(super) fn scan<P: Deref<Target = Patches>>(
        &self,
        (start, end): (&[u8], &[u8]),
        direction: Direction,
        limit: usize,
        patches: impl Fn() -> P,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let mut start = start.to_vec();
        let mut end = end.to_vec();
        let mut found = Page::new(page_budget(limit));
        let mut page_rows = limit.min(PAGE_ROWS_MAX);
        let is_forward = direction == Direction::Forward;
        while !found.is_full() && start < end {
            let page = self.read(|view| Some(view).scan(&start, &end, direction, page_rows))?;
            // The bound between the keys that this page covers and the rest.
            let border = match page_budget(page_rows).last_if_full(&page) {
                Some(last) if is_forward => [&last[..], &[0]].concat(),
                Some(last) => last.to_vec(),
                None if is_forward => end.clone(),
                None => start.clone(),
            };
            let (low, high) = if is_forward { (&start, &border) } else { (&border, &end) };
            let patches = patches();
            let covered = patches.range::<[u8], _>((Bound::Included(&low[..]), Bound::Excluded(&high[..])));
            for merged in merge(page.into_iter().map(Ok), directed(covered, direction).map(Ok), direction) {
                let row = match merged? {
                    Merged::Stored(row) => Some(row),
                    Merged::Changed { key, change, .. } => {
                        change.value.clone().map(|value| (Bytes::copy_from_slice(key), value))
                    }
                };
                if let Some(row) = row
                    && !found.push(row)
                {
                    break;
                }
            }
            *(if is_forward { &mut start } else { &mut end }) = border;
            page_rows = PAGE_ROWS_MAX.min(page_rows * 4);
        }
        Ok(found.into_pairs())
    }
}
