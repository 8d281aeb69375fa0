//! The writes since the last commit, which are kept in memory.
//!
//! A redb commit copies every page on the path to each changed key, and cannot reuse the old pages until a durable commit.
//! Collecting the batches here avoids both costs: every commit is durable, and writes each page once.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use d_engine_core::{Bytes, Direction, KeyRange, WriteBatch, WriteOp};

use crate::pages::PAGE;

/// A commit is due at either of these limits. Each key can cost a page, so they also bound the duration of a commit.
const KEYS_MAX: usize = 8192;
const BYTES_MAX: usize = 16 << 20;
/// With this much free space, a commit takes three times as many keys. More of them then share a page, which saves CPU time.
pub(crate) const AMPLE_SPACE: u64 = 1 << 30;
/// Scans that have stepped over this many deletions, or pages of their values, have cost about as much as a commit, which removes them.
const SKIPPED_MAX: usize = 1 << 16;
/// The memory that a write occupies in addition to its key and value.
pub(crate) const OVERHEAD_BYTES: usize = 128;

/// A key and its new value, or `None` if it was deleted.
pub(crate) type Change = (Bytes, Option<Bytes>);

/// Every version of the keys that were written, so that a view can read them as of an earlier batch.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    /// The versions of each key, oldest first, with the number of the batch that wrote them.
    versions: BTreeMap<Bytes, Vec<(u64, Option<Bytes>)>>,
    /// The checksums of those keys. Most keys that are read are absent, and a search of the map costs a dozen cache misses.
    checksums: HashSet<u32>,
    batches: u64,
    /// The batches up to this one are already in the tree below, because there was no room to commit all of them at once.
    committed: u64,
    bytes: usize,
    skipped: AtomicUsize,
    has_ample_space: bool,
}

impl Recent {
    pub(crate) fn new(has_ample_space: bool) -> Self {
        Self { has_ample_space, ..Self::default() }
    }

    pub(crate) fn add(&mut self, batch: WriteBatch) {
        self.batches += 1;
        for op in batch.ops {
            let (key, value) = match op {
                WriteOp::Put(key, value) => (key, Some(value)),
                WriteOp::Delete(key) => (key, None),
            };
            self.bytes += key.len() + value.as_ref().map_or(0, Bytes::len) + OVERHEAD_BYTES;
            self.checksums.insert(crc32fast::hash(&key));
            self.versions.entry(key).or_insert_with(|| Vec::with_capacity(1)).push((self.batches, value));
        }
    }

    /// Returns the number of the latest batch.
    pub(crate) fn latest(&self) -> u64 {
        self.batches
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    /// The share of its limit that the buffer has reached. A commit is due at 1.
    pub(crate) fn fullness(&self, bytes_max: usize) -> f64 {
        let keys_max = if self.has_ample_space { 3 * KEYS_MAX } else { KEYS_MAX };
        (self.versions.len() as f64 / keys_max as f64).max(self.bytes as f64 / bytes_max as f64)
    }

    /// Records that a scan has read this many bytes of committed pairs in vain.
    pub(crate) fn note_skipped(&self, bytes: usize) {
        self.skipped.fetch_add(bytes / PAGE, Ordering::Relaxed);
    }

    /// Whether a commit would pay for itself in faster scans. If so, the count starts again.
    pub(crate) fn slows_scans(&self) -> bool {
        self.skipped
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |skipped| (skipped >= SKIPPED_MAX).then_some(0))
            .is_ok()
    }

    /// Whether a commit can no longer be postponed for lack of disk space.
    pub(crate) fn is_overfull(&self) -> bool {
        self.versions.len() >= 4 * KEYS_MAX || self.bytes >= 4 * BYTES_MAX
    }

    /// Estimates the space that a commit needs. It writes only the latest version of each key.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.uncommitted(u64::MAX).map(|(key, value)| disk_bytes_of(key, value.as_ref())).sum()
    }

    /// Returns the last batch of the longest uncommitted prefix that needs at most `room` bytes, unless that is empty.
    pub(crate) fn prefix_within(&self, room: u64) -> Option<u64> {
        let mut costs = BTreeMap::<u64, u64>::new();
        for (key, versions) in &self.versions {
            for (batch, value) in versions.iter().filter(|(batch, _)| *batch > self.committed) {
                *costs.entry(*batch).or_default() += disk_bytes_of(key, value.as_ref());
            }
        }
        let mut total = 0;
        let fitting = costs.into_iter().take_while(|(_, bytes)| {
            total += bytes;
            total <= room
        });
        fitting.last().map(|(batch, _)| batch)
    }

    /// Returns what a commit of the batches up to `batch` must write, in key order.
    pub(crate) fn changes_until(&self, batch: u64) -> Vec<Change> {
        self.uncommitted(batch).map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    pub(crate) fn note_committed(&mut self, batch: u64) {
        self.committed = batch;
    }

    fn uncommitted(&self, until: u64) -> impl Iterator<Item = (&Bytes, &Option<Bytes>)> {
        self.versions.iter().filter_map(move |(key, versions)| {
            let (batch, value) = versions.iter().rfind(|(batch, _)| *batch <= until)?;
            (*batch > self.committed).then_some((key, value))
        })
    }

    /// Returns the change to `key` as of a batch, if there is one.
    pub(crate) fn get(&self, key: &[u8], batch: u64) -> Option<Option<Bytes>> {
        self.checksums.get(&crc32fast::hash(key))?;
        as_of(self.versions.get(key)?, batch)
    }

    /// Returns the changes in a range as of a batch, up to and including the `limit`th that is not a deletion.
    pub(crate) fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction, batch: u64) -> Vec<Change> {
        let mut keys = self.versions.range::<[u8], _>((range.start, range.end));
        let (mut changes, mut puts) = (Vec::new(), 0);
        while puts < limit
            && let Some((key, versions)) = next(&mut keys, direction)
        {
            if let Some(value) = as_of(versions, batch) {
                puts += usize::from(value.is_some());
                changes.push((key.clone(), value));
            }
        }
        self.skipped.fetch_add(changes.len() - puts, Ordering::Relaxed);
        changes
    }
}

/// Returns the size at which a commit is due. A small cache shows that memory is short.
pub(crate) fn bytes_max(cache_bytes: usize) -> usize {
    cache_bytes.div_ceil(8).clamp(BYTES_MAX / 4, BYTES_MAX)
}

/// redb rounds pages up to a power of two, and each put can split a page. A delete copies at most one, and the space that a commit leaves
/// free covers the difference.
fn disk_bytes_of(key: &[u8], value: Option<&Bytes>) -> u64 {
    value.map_or(PAGE / 2, |value| 2 * (key.len() + value.len() + OVERHEAD_BYTES + PAGE)) as u64
}

fn as_of(versions: &[(u64, Option<Bytes>)], batch: u64) -> Option<Option<Bytes>> {
    let visible = &versions[..versions.partition_point(|(written, _)| *written <= batch)];
    visible.last().map(|(_, value)| value.clone())
}

/// Takes an item from the end at which a scan in `direction` starts.
pub(crate) fn next<I: DoubleEndedIterator>(items: &mut I, direction: Direction) -> Option<I::Item> {
    match direction {
        Direction::Forward => items.next(),
        Direction::Backward => items.next_back(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_buffer_leaves_room_for_deletes_and_is_smaller_if_space_is_short() {
        for (has_ample_space, keys) in [(false, 8_192), (true, 24_576)] {
            let mut recent = Recent::new(has_ample_space);
            while recent.fullness(BYTES_MAX) < 1.0 {
                recent.add(WriteBatch { ops: vec![WriteOp::Put(recent.latest().to_string().into(), Bytes::new())] });
            }
            assert_eq!(recent.latest(), keys);
            assert!(!recent.is_overfull() && 4 * recent.disk_bytes() < AMPLE_SPACE);
        }
    }

    #[test]
    fn either_many_keys_or_many_bytes_make_the_buffer_overfull() {
        for (keys, value) in [(4 * KEYS_MAX, Bytes::new()), (4, vec![0; BYTES_MAX].into())] {
            let mut recent = Recent::default();
            for key in 0..keys {
                assert!(!recent.is_overfull());
                recent.add(WriteBatch { ops: vec![WriteOp::Put(key.to_string().into(), value.clone())] });
            }
            assert!(recent.is_overfull());
        }
    }

    #[test]
    fn a_buffer_that_does_not_fit_is_divided_between_its_batches() {
        let put = |key: &'static str| WriteOp::Put(key.into(), "value".into());
        let mut recent = Recent::default();
        for ops in [vec![put("a"), put("b")], vec![WriteOp::Delete("a".into())], vec![put("c")]] {
            recent.add(WriteBatch { ops });
        }
        assert_eq!(
            [16_000, 17_500, 20_000, 30_000].map(|room| recent.prefix_within(room)),
            [None, Some(1), Some(2), Some(3)]
        );
        assert_eq!(recent.changes_until(1), ["a", "b"].map(|key| (Bytes::from(key), Some(Bytes::from("value")))));
        recent.note_committed(1);
        assert_eq!(recent.changes_until(u64::MAX), [("a".into(), None), ("c".into(), Some("value".into()))]);
        assert_eq!(recent.prefix_within(3_000), Some(2));
        assert!(recent.disk_bytes() < 11_000);
    }
}
