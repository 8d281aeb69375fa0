//! The store and the pairs of `releases/d2a2840/split-pairs.tar.zst`.

use d_engine::file::FileKvStore;
use d_engine::storage::{Bytes, Direction, KeyRange, KvStore, Result, StoreLimits, WriteBatch};

/// A file store that declares the lowest limits.
pub struct Small(pub FileKvStore);

impl KvStore for Small {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.get(key)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.0.scan(range, limit, direction)
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        self.0.write(batch)
    }

    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
        self.0.replace_all(sorted)
    }

    fn flush(&self) -> Result<()> {
        self.0.flush()
    }

    fn store_limits(&self) -> StoreLimits {
        StoreLimits::LOWEST
    }
}

/// Keys that fit, interleaved with keys that are split and share their first segments, in ascending order.
pub fn keys() -> [String; 6] {
    let long = |len| "k".repeat(len);
    [long(1), long(600), long(2000) + "a", long(2000) + "b", long(60_000), "kz".into()]
}

/// A value above 4 MiB, whose parts all differ.
pub fn large_value() -> Vec<u8> {
    Vec::from_iter(0..251).repeat(16_800)
}
