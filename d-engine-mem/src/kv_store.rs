//! The key-value store of the in-memory backend: one [`SharedMap`].

use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::{Direction, Error, KeyRange, KvStore, KvView, Result, WriteBatch};

use crate::{SharedMap, StateMap};

/// A volatile key-value store. Clones are handles of the same store.
///
/// A read blocks writers while it looks up its keys; views hold no lock at all.
#[derive(Debug, Clone)]
pub struct MemKvStore {
    map: Arc<SharedMap<StateMap>>,
}

impl MemKvStore {
    /// An empty store.
    pub fn new() -> Self {
        Self::default()
    }
}

impl Default for MemKvStore {
    fn default() -> Self {
        Self { map: Arc::new(SharedMap::new(StateMap::default())) }
    }
}

impl KvStore for MemKvStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.map.get(key)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.map.read(|map| map.scan(range, limit, direction))
    }

    fn write(&self, batch: WriteBatch) -> Result<(), Error> {
        self.map.write(|map| map.write(&batch)).map(drop)
    }

    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes), Error>>) -> Result<(), Error> {
        // The old map is freed after the locks are released: a large one takes a while.
        drop(self.map.replace(StateMap::from_sorted(sorted)?, || ()));
        Ok(())
    }

    fn replace_all_in_place(
        &self,
        sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes), Error>>,
    ) -> Result<(), Error> {
        self.map.reload(|| StateMap::from_sorted(sorted))
    }

    fn flush(&self) -> Result<(), Error> {
        Ok(())
    }

    fn memory_bytes(&self) -> Option<u64> {
        Some(self.map.memory_bytes())
    }

    fn never_waits(&self) -> bool {
        true
    }

    fn copies_short_values(&self) -> bool {
        true
    }

    fn with_view(&self, f: &mut dyn FnMut(&dyn KvView) -> Result<(), Error>) -> Result<bool, Error> {
        f(&self.map.view()?)?;
        Ok(true)
    }

    fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        // Not in a view: while one exists, a writer has to copy what it changes.
        self.map.read(|map| map.get_many(keys))
    }

    fn is_volatile(&self) -> bool {
        true
    }
}
