//! A snapshot view for a database without read transactions: it remembers the old value of each key that changes.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::ops::Bound;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use d_engine::state_machine::{Bytes, ChecksumWriter, Error, LogId, Result, SnapshotChecksum, SnapshotView};
use d_engine::storage::{Direction, KeyRange, KvStore};
use d_engine_types::snapshot::{SnapshotHeader, SnapshotWriter};

/// The number of pairs that a snapshot reads at once.
const PAGE: usize = 1024;

/// The open views of a store.
#[derive(Default)]
pub(crate) struct Views(Mutex<Vec<Weak<Mutex<Cursor>>>>);

impl Views {
    /// Opens a view. Nothing may write to the store during this call.
    pub(crate) fn open(&self, store: Arc<dyn KvStore>, applied: LogId) -> Box<dyn SnapshotView> {
        let cursor = Arc::new(Mutex::new(Cursor { store: Some(store), ..Cursor::default() }));
        let mut cursors = lock(&self.0);
        cursors.retain(|cursor| cursor.strong_count() > 0);
        cursors.push(Arc::downgrade(&cursor));
        Box::new(View { cursor, applied })
    }

    /// Must precede each write of a key. Keys are never deleted, so a scan still finds all that a view needs.
    pub(crate) fn before_put(&self, key: &[u8]) -> Result<()> {
        self.for_each(|cursor| {
            if let Some(store) = &cursor.store
                && !cursor.old.contains_key(key)
            {
                cursor.old.insert(key.into(), store.get(key)?);
            }
            Ok(())
        })
    }

    /// Must precede a replacement of all contents. Each view reads its remaining pairs into memory.
    pub(crate) fn before_replace(&self) -> Result<()> {
        self.for_each(|cursor| {
            while cursor.read_page()? {}
            Ok(())
        })
    }

    fn for_each(&self, update: impl Fn(&mut Cursor) -> Result<()>) -> Result<()> {
        lock(&self.0).iter().filter_map(Weak::upgrade).try_for_each(|cursor| update(&mut lock(&cursor)))
    }
}

struct View {
    cursor: Arc<Mutex<Cursor>>,
    applied: LogId,
}

impl View {
    fn next_pair(&self) -> Result<Option<(Bytes, Bytes)>> {
        let mut cursor = lock(&self.cursor);
        while cursor.ready.is_empty() && cursor.read_page()? {}
        Ok(cursor.ready.pop_front())
    }
}

impl SnapshotView for View {
    fn last_applied(&self) -> LogId {
        self.applied
    }

    fn write(self: Box<Self>, dir: &Path) -> Result<SnapshotChecksum> {
        self.write_cancellable(dir, &|| false)
    }

    fn write_cancellable(self: Box<Self>, dir: &Path, is_cancelled: &dyn Fn() -> bool) -> Result<SnapshotChecksum> {
        let file = ChecksumWriter::new(File::create(dir.join("counters"))?);
        let mut writer = SnapshotWriter::new(file, SnapshotHeader::new(self.applied, 0))?;
        while let Some((key, value)) = self.next_pair()? {
            if is_cancelled() {
                return Err(Error::backend("the snapshot was cancelled"));
            }
            writer.push(&key, &value)?;
        }
        let (file, checksum) = writer.finish()?.0.finish();
        file.sync_all()?;
        Ok(checksum)
    }
}

#[derive(Default)]
struct Cursor {
    /// `None` once every pair has been read.
    store: Option<Arc<dyn KvStore>>,
    last_key: Option<Bytes>,
    /// The values that changed keys had when the view was opened.
    old: BTreeMap<Vec<u8>, Option<Bytes>>,
    ready: VecDeque<(Bytes, Bytes)>,
}

impl Cursor {
    /// Returns false at the end.
    fn read_page(&mut self) -> Result<bool> {
        let Some(store) = &self.store else { return Ok(false) };
        let start = self.last_key.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let page = store.scan(KeyRange { start, ..KeyRange::ALL }, PAGE, Direction::Forward)?;
        match page.last() {
            Some((key, _)) => self.last_key = Some(key.clone()),
            None => self.store = None,
        }
        for (key, current) in page {
            let value = self.old.remove(&key[..]).unwrap_or(Some(current));
            self.ready.extend(value.map(|value| (key, value)));
        }
        Ok(true)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
