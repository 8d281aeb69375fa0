//! The staging area, through which one entry atomically writes more values than fit in memory.
//!
//! 1. The values are written under numbered keys, which no reader visits. After a crash they are garbage.
//! 2. The entry's batch stores [stubs](crate::format::stub) in place of those records, and lists their keys. The entry has now taken effect,
//!    because readers use a [`StagedView`].
//! 3. Before the next write, [`settle`] replaces the stubs with their records and empties the area. It can restart at any point.
//!
//! The list is `version u8 = 1 | keys`, each preceded by its length (u32, little-endian). Nothing here appears in a snapshot or a digest.

use bytes::Bytes;
use d_engine_core::{Direction, Error, KeyRange, KvStore, KvView, Reader, Result, WriteBatch, WriteOp};

use crate::format::layout::{VersionKey, is_user_key, store_key};
use crate::format::revision_list::list_key;
use crate::format::stub::{Stub, ValueRef};
use crate::store::page::{Page, PageBudget, range_after};
use crate::store::scan::Present;

/// Versions that do not know this key refuse to open the store.
const STUBS_KEY: &[u8] = b"\x00stubs";
const VALUES: &[u8] = b"\x05staged/";
const AFTER_VALUES: &[u8] = b"\x05staged0";
const SUBJECT: &str = "list of staged records";
const VERSION: u8 = 1;
const STEP_BYTES: usize = 4 << 20;
/// A store may read the values that it deletes.
const DELETED_PER_STEP: u64 = 16;

/// Writes a value to the staging area.
pub(crate) type Stage<'a> = &'a dyn Fn(Bytes) -> Result<ValueRef>;

/// Values are numbered from 1.
pub(crate) fn value_key(number: u64) -> Bytes {
    [VALUES, &number.to_be_bytes()].concat().into()
}

/// The number of the last staged value, or 0 if the area is empty.
pub(crate) fn last_number(view: &dyn KvView) -> Result<u64> {
    // Values are written in ascending order, and deleted in descending order.
    if view.get(&value_key(1))?.is_none() {
        return Ok(0);
    }
    let last = view.scan(KeyRange::new(VALUES, AFTER_VALUES), 1, Direction::Backward)?;
    Ok(last.first().and_then(|(key, _)| key.last_chunk()).map_or(0, |number| u64::from_be_bytes(*number)))
}

/// Prepares a batch that may contain stubs: stages the values that are still in place, and adds the list.
pub(crate) fn prepare(batch: &mut WriteBatch, view: &dyn KvView, stage: Stage<'_>) -> Result<()> {
    let mut list = vec![VERSION];
    for op in &mut batch.ops {
        let WriteOp::Put(key, bytes) = op else { continue };
        let Some(stub) = stub_in(key, bytes) else { continue };
        list_key(key, &mut list);
        if stub.value.source == ValueRef::IN_PLACE {
            // A record is written unchanged only to the history.
            let record = read_record(view, &store_key(&VersionKey::into_user_key(key.clone())), stub)?;
            *bytes = Stub { value: stage(record.slice(stub.header.len()..))?, ..stub }.encode();
        }
    }
    if list.len() > 1 {
        batch.put(STUBS_KEY, list);
    }
    Ok(())
}

/// Replaces the stored stubs with their records, and deletes the staged values. This changes nothing that a [`StagedView`] returns.
pub(crate) fn settle(store: &dyn KvStore) -> Result<()> {
    if let Some(list) = store.get(STUBS_KEY)? {
        replace_stubs(store, &list)?;
    }
    let mut last = last_number(&Present(store))?;
    while last > 0 {
        let kept = last.saturating_sub(DELETED_PER_STEP);
        store.write(WriteBatch { ops: (kept + 1..=last).map(value_key).map(WriteOp::Delete).collect() })?;
        last = kept;
    }
    Ok(())
}

fn replace_stubs(store: &dyn KvStore, list: &[u8]) -> Result<()> {
    let mut keys = Reader::new(list, SUBJECT);
    let version = keys.u8()?;
    if version != VERSION {
        return Err(Error::unsupported(format!(
            "format version {version} of the stored {SUBJECT}; this build supports only version {VERSION}"
        )));
    }
    let mut batch = WriteBatch::new();
    let mut bytes = 0;
    while !keys.rest().is_empty() {
        let key = keys.bytes()?;
        if let Some(stub) = store.get(key)?.as_deref().and_then(Stub::of) {
            batch.put(Bytes::copy_from_slice(key), read_record(&Present(store), key, stub)?);
            bytes += key.len() + stub.value.len;
        }
        if bytes >= STEP_BYTES {
            store.write(std::mem::take(&mut batch))?;
            bytes = 0;
        }
    }
    batch.delete(STUBS_KEY);
    store.write(batch)
}

/// Reads the encoded record that a stub for the store key `key` represents.
pub(crate) fn read_record(view: &dyn KvView, key: &[u8], stub: Stub<'_>) -> Result<Bytes> {
    if stub.value.source == ValueRef::IN_PLACE {
        return view.get(key)?.filter(|record| record.starts_with(stub.header)).ok_or_else(missing);
    }
    Ok([stub.header, &read_value(view, stub.value)?].concat().into())
}

/// Reads a staged value.
pub(crate) fn read_value(view: &dyn KvView, value: ValueRef) -> Result<Bytes> {
    view.get(&value_key(value.source))?.filter(|found| found.len() == value.len).ok_or_else(missing)
}

fn missing() -> Error {
    Error::corrupt("key-value state: the value of a staged record is missing")
}

/// Only the pairs that hold records can be stubs.
fn stub_in<'a>(key: &[u8], value: &'a [u8]) -> Option<Stub<'a>> {
    Stub::of(value).filter(|_| is_user_key(key) || VersionKey::of(key).is_some())
}

/// A point-in-time view of a store, with records in place of its stubs.
pub(crate) struct StagedView<'a>(pub(crate) &'a dyn KvView);

impl StagedView<'_> {
    fn resolve(&self, key: &[u8], value: Bytes) -> Result<Bytes> {
        match stub_in(key, &value) {
            Some(stub) => read_record(self.0, key, stub),
            None => Ok(value),
        }
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default method would hide the view's own")]
impl KvView for StagedView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.get(key)?.map(|value| self.resolve(key, value)).transpose()
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.scan_within(range, limit, usize::MAX, direction)
    }

    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let mut found = Page::new(PageBudget::new(limit, bytes));
        let mut last: Option<Bytes> = None;
        // A caller takes a short page for the end of the range, so the scan continues if it has left out the list, or if a record is
        // shorter than its stub.
        loop {
            let rest = range_after(range, last.as_ref(), direction);
            if rest.is_empty() || found.is_full() {
                return Ok(found.into_pairs());
            }
            let page = self.0.scan_within(rest, found.left().pairs, found.left().bytes, direction)?;
            if !page.iter().any(|(key, value)| key == STUBS_KEY || stub_in(key, value).is_some()) {
                let mut pairs = found.into_pairs();
                pairs.extend(page);
                return Ok(pairs);
            }
            last = page.last().map(|(key, _)| key.clone());
            for (key, value) in page.into_iter().filter(|(key, _)| key != STUBS_KEY) {
                let value = self.resolve(&key, value)?;
                if !found.push((key, value)) {
                    break;
                }
            }
        }
    }

    fn count_keys(&self, range: KeyRange<'_>) -> Option<u64> {
        if range.contains(STUBS_KEY) { None } else { self.0.count_keys(range) }
    }

    fn visit_pairs(&self, _: KeyRange<'_>, _: &mut dyn FnMut(&[u8], &[u8])) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use d_engine_mem::MemKvStore;

    use super::*;

    #[test]
    fn staged_records_of_version_1_stay_readable() {
        let mut golden = WriteBatch::new();
        golden.put(&b"\x00stubs"[..], &b"\x01\x02\0\0\0\x01k"[..]);
        golden.put(&b"\x01k"[..], &b"\xff\x02\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x01\x07\0\x01\0"[..]);
        golden.put(&b"\x05staged/\0\0\0\0\0\0\0\x01"[..], "garbage");
        golden.put(&b"\x05staged/\0\0\0\0\0\0\0\x02"[..], "value");
        let store = MemKvStore::new();
        store.write(golden).unwrap();
        let pairs = [(Bytes::from("\x01k"), Bytes::from("\x01\x07\0\x01\0value"))];
        assert_eq!(StagedView(&Present(&store)).scan(KeyRange::ALL, 1, Direction::Forward).unwrap(), pairs);
        settle(&store).unwrap();
        assert_eq!(store.scan(KeyRange::ALL, 9, Direction::Forward).unwrap(), pairs);
        assert_eq!(crate::format::layout::Place::of(STUBS_KEY), None);
    }
}
