//! The ordered map that a storage backend offers to the built-in state machine.

use std::ops::Bound;

use bytes::Bytes;

use crate::{Error, Result};

/// The maximum length, in bytes, of the values that [`KvStore::copies_short_values`] applies to.
pub const SHORT_VALUE_MAX: usize = 512;

/// The order of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Ascending byte order.
    Forward,
    /// Descending byte order.
    Backward,
}

/// A range of keys in byte order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyRange<'a> {
    /// The lower bound.
    pub start: Bound<&'a [u8]>,
    /// The upper bound.
    pub end: Bound<&'a [u8]>,
}

impl<'a> KeyRange<'a> {
    /// Every key.
    pub const ALL: KeyRange<'static> = KeyRange { start: Bound::Unbounded, end: Bound::Unbounded };

    /// `start` ≤ key < `end`.
    pub const fn new(start: &'a [u8], end: &'a [u8]) -> Self {
        Self { start: Bound::Included(start), end: Bound::Excluded(end) }
    }

    /// `start` ≤ key.
    pub const fn from(start: &'a [u8]) -> Self {
        Self { start: Bound::Included(start), end: Bound::Unbounded }
    }

    /// Returns whether the range contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        let after_start = match self.start {
            Bound::Included(start) => key >= start,
            Bound::Excluded(start) => key > start,
            Bound::Unbounded => true,
        };
        let before_end = match self.end {
            Bound::Included(end) => key <= end,
            Bound::Excluded(end) => key < end,
            Bound::Unbounded => true,
        };
        after_start && before_end
    }

    /// Returns whether the range cannot contain any key, because its bounds are reversed, or are equal and exclude that key. The
    /// standard library's ordered maps can panic on such ranges, so check this first.
    pub fn is_empty(&self) -> bool {
        match (self.start, self.end) {
            (Bound::Included(a), Bound::Included(b)) => a > b,
            (Bound::Included(a), Bound::Excluded(b))
            | (Bound::Excluded(a), Bound::Included(b))
            | (Bound::Excluded(a), Bound::Excluded(b)) => a >= b,
            _ => false,
        }
    }
}

/// The smallest key after every key that begins with `prefix`; `None` if there is none (all bytes are 0xff).
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

impl KeyRange<'_> {
    /// Returns the exclusive upper bound of the keys that start with `prefix`, or `None` if there is no upper bound.
    pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
        prefix_end(prefix)
    }
}

/// One operation in a [`WriteBatch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOp {
    /// Sets a key. The value may be empty.
    Put(Bytes, Bytes),
    /// Deletes a key. Deleting a missing key is not an error.
    Delete(Bytes),
}

/// A list of writes that are applied atomically and in order. If a key is written twice, the later write wins.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteBatch {
    /// The operations, in order.
    pub ops: Vec<WriteOp>,
}

impl WriteBatch {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets `key` to `value`.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.ops.push(WriteOp::Put(key.into(), value.into()));
    }

    /// Removes `key`.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.ops.push(WriteOp::Delete(key.into()));
    }
}

/// An ordered map with atomic batches. `KvStateMachine::new(store)` in `d-engine-kv` turns it into a complete state machine.
///
/// # Contract
///
/// * After a crash, the store reflects a prefix of its write calls, each applied in full. That prefix includes every call that
///   returned before the last successful [`flush`](KvStore::flush) began.
/// * Keys are always in byte order, and values may be empty.
/// * Reads may run on any thread during a write, and never see a partial batch.
/// * All methods may block.
pub trait KvStore: Send + Sync + 'static {
    /// Returns the value of `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// Returns at most `limit` pairs in the range, ordered by `direction` and read at a single point in time.
    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>, Error>;

    /// Applies the batch atomically. The writes are readable on return, and durable after [`flush`](KvStore::flush).
    fn write(&self, batch: WriteBatch) -> Result<(), Error>;

    /// Replaces all contents with the given pairs, which are in ascending key order. The replacement is atomic, and durable on
    /// return. Open views keep the old contents. If the iterator yields an error, the store is unchanged and that error is
    /// returned.
    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes), Error>>) -> Result<(), Error>;

    /// Makes every completed write durable. This may cost O(state), because a state machine is flushed only at shutdown and by
    /// policy.
    fn flush(&self) -> Result<(), Error>;

    /// Return true to promise that reads and writes never wait for a device, and wait for other threads only while those copy the
    /// data they read. [`flush`](KvStore::flush) and [`replace_all`](KvStore::replace_all) may still block.
    fn never_waits(&self) -> bool {
        false
    }

    /// Return true to promise that, for values of at most [`SHORT_VALUE_MAX`] bytes, [`write`](KvStore::write) copies the key and
    /// the value and retains neither `Bytes`. The caller may then pack many pairs into one allocation.
    fn copies_short_values(&self) -> bool {
        false
    }

    /// Runs `f` on the caller's thread, with a consistent view of the store between two writes. Returns `Ok(false)` without
    /// calling `f` if the store does not support views.
    fn with_view(&self, _f: &mut dyn FnMut(&dyn KvView) -> Result<(), Error>) -> Result<bool, Error> {
        Ok(false)
    }

    /// Returns the values of several keys. If the store supports views, they are read at a single point in time.
    fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        let mut out = Vec::with_capacity(keys.len());
        let viewed = self.with_view(&mut |view| {
            for key in keys {
                out.push(view.get(key)?);
            }
            Ok(())
        })?;
        if !viewed {
            for key in keys {
                out.push(self.get(key)?);
            }
        }
        Ok(out)
    }

    /// Returns true if all data is lost when the process restarts.
    fn is_volatile(&self) -> bool {
        false
    }
}

/// A read-only view of a [`KvStore`] at one point in time.
pub trait KvView {
    /// Returns the value of `key` in this view.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// Returns at most `limit` pairs in the range from this view, ordered by `direction`.
    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>, Error>;

    /// Returns the exact number of keys in the range, if the store knows it without reading them. On `None`, the caller falls
    /// back to a scan.
    fn count_keys(&self, _range: KeyRange<'_>) -> Option<u64> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_skips_trailing_ff() {
        assert_eq!(prefix_end(b"ab"), Some(b"ac".to_vec()));
        assert_eq!(prefix_end(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!(prefix_end(b"\xff"), None);
        assert_eq!(prefix_end(b""), None);
    }

    #[test]
    fn crossed_ranges_are_empty() {
        assert!(KeyRange::new(b"b", b"a").is_empty());
        assert!(KeyRange::new(b"a", b"a").is_empty());
        assert!(!KeyRange::new(b"a", b"b").is_empty());
        assert!(!KeyRange::ALL.is_empty());
    }
}
