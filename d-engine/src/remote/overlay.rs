//! Keeps the writes to a read-only store in memory. Crash recovery may replay entries, to restore the access settings.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use d_engine_core::{Direction, Error, KeyRange, KvStore, Result, Scrubber, StoreLimits, WriteBatch, WriteOp};

use crate::util::sync::lock;

pub(crate) struct Overlay {
    /// `None` if the directory has no store.
    base: Option<Arc<dyn KvStore>>,
    /// A deleted key has no value.
    changes: Mutex<BTreeMap<Bytes, Option<Bytes>>>,
}

impl Overlay {
    pub(crate) fn over(base: Option<Arc<dyn KvStore>>) -> Self {
        Self { base, changes: Mutex::default() }
    }
}

impl KvStore for Overlay {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        match lock(&self.changes).get(key) {
            Some(changed) => Ok(changed.clone()),
            None => self.base.as_ref().map_or(Ok(None), |base| base.get(key)),
        }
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
        let changes = lock(&self.changes);
        let is_forward = direction == Direction::Forward;
        let mut found = Vec::new();
        let mut found_bytes = 0;
        let mut reached: Option<Bytes> = None;
        while found.len() < limit && found_bytes < bytes.max(1) {
            let rest = match reached.as_deref().map(Bound::Excluded) {
                Some(start) if is_forward => KeyRange { start, ..range },
                Some(end) => KeyRange { end, ..range },
                None => range,
            };
            if rest.is_empty() {
                break;
            }
            let page =
                self.base.as_ref().map_or(Ok(Vec::new()), |base| base.scan_within(rest, limit, bytes, direction))?;
            let last = page.last().map(|(key, _)| key.clone());
            let covered = match last.as_deref().map(Bound::Included) {
                Some(end) if is_forward => (rest.start, end),
                Some(start) => (start, rest.end),
                None => (rest.start, rest.end),
            };
            let mut merged = BTreeMap::from_iter(page.into_iter().map(|(key, value)| (key, Some(value))));
            merged.extend(changes.range::<[u8], _>(covered).map(|(key, value)| (key.clone(), value.clone())));
            let mut pairs = Vec::from_iter(merged.into_iter().filter_map(|(key, value)| Some((key, value?))));
            if !is_forward {
                pairs.reverse();
            }
            found_bytes += pairs.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
            found.append(&mut pairs);
            if last.is_none() {
                break;
            }
            reached = last;
        }
        found.truncate(limit);
        Ok(found)
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        lock(&self.changes).extend(batch.ops.into_iter().map(|op| match op {
            WriteOp::Put(key, value) => (key, Some(value)),
            WriteOp::Delete(key) => (key, None),
        }));
        Ok(())
    }

    /// A whole state may not fit in memory.
    fn replace_all(&self, _: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
        Err(Error::unsupported("a snapshot cannot be installed in a store that is open read-only"))
    }

    fn flush(&self) -> Result<()> {
        Ok(())
    }

    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        self.base.as_ref().map_or(Ok(()), |base| base.scrub(scrubber))
    }

    fn store_limits(&self) -> StoreLimits {
        self.base.as_ref().map_or(StoreLimits::FULL, |base| base.store_limits())
    }
}

#[cfg(test)]
#[cfg(feature = "embedded")]
mod tests {
    use d_engine_mem::MemKvStore;

    use super::*;

    #[test]
    fn it_reads_like_a_store_with_the_same_writes_and_leaves_its_base_alone() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let [stored, changed] = [0, 1].map(|value| {
                let op = |_| match Bytes::from(vec![random.u8(..16)]) {
                    key if random.bool() => WriteOp::Put(key, vec![value].into()),
                    key => WriteOp::Delete(key),
                };
                WriteBatch { ops: (0..20).map(op).collect() }
            });
            let model = MemKvStore::new();
            let base: Arc<dyn KvStore> = Arc::new(MemKvStore::new());
            base.write(stored.clone()).and(model.write(stored)).unwrap();
            let before = base.scan(KeyRange::ALL, 99, Direction::Forward).unwrap();
            let overlay = Overlay::over(Some(Arc::clone(&base)));
            overlay.write(changed.clone()).and(model.write(changed)).unwrap();
            for direction in [Direction::Forward, Direction::Backward].repeat(10) {
                let [start, end] = [[random.u8(..10)], [random.u8(6..18)]];
                let limit = random.usize(..8);
                let read = |store: &dyn KvStore| {
                    (store.scan(KeyRange::new(&start, &end), limit, direction).unwrap(), store.get(&start).unwrap())
                };
                assert_eq!(read(&overlay), read(&model), "seed {seed}");
            }
            assert_eq!(base.scan(KeyRange::ALL, 99, Direction::Forward).unwrap(), before);
        }
    }
}
