//! The data in one sled database.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_core::sync::{lock, write_lock};
use d_engine_core::{Direction, Error, KeyRange, Result, WriteBatch, WriteOp};

use crate::database::Database;
use crate::generation::{self, Generation};
use crate::journal::{Journal, Recovery};
use crate::long_keys;
use crate::scan::Scan;

const META: &str = "meta";
const GENERATION: &str = "generation";
/// A write that waits longer for the readers makes the store congested for [`CONGESTED_FOR`].
const WAIT_MAX: Duration = Duration::from_millis(1);
const CONGESTED_FOR: Duration = Duration::from_secs(2);
/// [`Trees::fill`] admits this much at a time, because checking the free space costs a system call.
const FILL_STEP_BYTES: usize = 32 << 10;

/// The pairs in one database.
///
/// A new database uses generation 0. Up to version 0.3.3, each snapshot began another generation in the same database. The trees of an
/// interrupted one stay until the database is replaced, because sled would load them into memory in order to drop them.
pub(crate) struct Trees {
    // Trees before the database: its last handle closes sled. Held exclusively while a batch is applied, so that scans
    // see whole batches.
    current: RwLock<Generation>,
    /// The error that may have left only a part of a batch in `current`.
    interruption: OnceLock<Error>,
    /// How often `current` has been held exclusively.
    writes: AtomicU64,
    journal: Journal,
    writer: Mutex<()>,
    congested_until: Mutex<Instant>,
    pub(crate) database: Database,
}

impl Trees {
    pub(crate) fn open(database: Database, recovery: Recovery) -> Result<Self> {
        let meta = database.tree(META)?;
        let number = match meta.get(GENERATION).map_err(|error| database.error("reading the generation", error))? {
            None => 0,
            Some(bytes) => u64::from_be_bytes(
                (*bytes)
                    .try_into()
                    .map_err(|_| Error::corrupt(database.place("the generation number is not 8 bytes long")))?,
            ),
        };
        let [name, ..] = generation::tree_names(number);
        if number > 0 && !database.tree_names()?.contains(&name) {
            return Err(Error::corrupt(database.place(&format!("the tree {name} is missing"))));
        }
        let current = Generation::open(&database, number)?;
        let journal =
            Journal::open(&database, recovery, |(key, stored)| current.apply(&database, key, stored.as_ref()))?;
        Ok(Self {
            current: RwLock::new(current),
            interruption: OnceLock::new(),
            writes: AtomicU64::new(0),
            journal,
            writer: Mutex::new(()),
            congested_until: Instant::now().into(),
            database,
        })
    }

    /// Fails once a batch has failed while it was being applied. After any other failure, the pairs can still be read.
    fn current(&self) -> Result<RwLockReadGuard<'_, Generation>> {
        let current = self.current.read().map_err(|_| panicked())?;
        self.interruption.get().map_or(Ok(current), |error| Err(lasting(error)))
    }

    fn current_mut(&self) -> RwLockWriteGuard<'_, Generation> {
        let (asked, current) = (Instant::now(), write_lock(&self.current));
        if asked.elapsed() > WAIT_MAX {
            *lock(&self.congested_until) = Instant::now() + CONGESTED_FOR;
        }
        self.writes.fetch_add(1, Ordering::Relaxed);
        current
    }

    fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    fn lock_writer(&self) -> Result<MutexGuard<'_, ()>> {
        let writer = self.writer.lock().map_err(|_| panicked())?;
        self.database.check()?;
        Ok(writer)
    }

    /// Adds pairs to a database that does not count yet, and so needs no journal.
    pub(crate) fn fill(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
        let current = self.current()?;
        let mut admitted = 0;
        for pair in sorted {
            let (key, value) = pair?;
            let len = key.len() + value.len();
            if len > admitted {
                admitted = len.max(FILL_STEP_BYTES);
                self.database.admit(admitted)?;
            }
            admitted -= len;
            current.apply(&self.database, &key, Some(&current.encode(&self.database, &value)?))?;
        }
        Ok(())
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.current()?.get(&self.database, key)
    }

    pub(crate) fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        // Loading pages can take long, so the first attempt lets writes in between two pairs. If one does get in, the pairs are read
        // again under the lock, now from the cache.
        let mut current = self.current()?;
        let mut scan = Scan::new(&current, range, limit, bytes, direction);
        let writes = self.writes();
        loop {
            match scan.advance(&current, &self.database) {
                Ok(true) => drop(current),
                ended if self.writes() == writes => return ended.map(|_| scan.found),
                _ => break,
            }
            current = self.current()?;
        }
        let mut scan = Scan::new(&current, range, limit, bytes, direction);
        while scan.advance(&current, &self.database)? {}
        Ok(scan.found)
    }

    pub(crate) fn write(&self, batch: WriteBatch) -> Result<(), Error> {
        let _writer = self.lock_writer()?;
        self.database.admit(payload_bytes(&batch))?;
        let mut latest = BTreeMap::new();
        for op in &batch.ops {
            match op {
                WriteOp::Put(key, value) => {
                    // If this fails, nothing has changed yet.
                    long_keys::prepare(&self.database, key)?;
                    latest.insert(&key[..], Some(value))
                }
                WriteOp::Delete(key) => latest.insert(&key[..], None),
            };
        }
        let encode = |value: &Bytes| self.current()?.encode(&self.database, value);
        let changes = latest.into_iter().map(|(key, value)| Ok((key, value.map(encode).transpose()?)));
        let changes = changes.collect::<Result<Vec<_>>>()?;
        self.journal.atomically(&self.database, &changes, || {
            let current = self.current_mut();
            let applied =
                changes.iter().try_for_each(|(key, stored)| current.apply(&self.database, key, stored.as_ref()));
            // Recorded before the readers get the lock.
            applied.inspect_err(|error| drop(self.interruption.set(lasting(error))))
        })
    }

    pub(crate) fn is_congested(&self) -> bool {
        Instant::now() < *lock(&self.congested_until)
    }

    pub(crate) fn flush(&self) -> Result<(), Error> {
        self.database.flush_and_reclaim()
    }

    /// At one point in time, though there are no views.
    pub(crate) fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        let current = self.current()?;
        keys.iter().map(|key| current.get(&self.database, key)).collect()
    }
}

/// What later calls return after `error`. Damage stays recognisable, because the first caller may be a job that ignores errors.
fn lasting(error: &Error) -> Error {
    match error {
        Error::Corrupt { place, .. } => Error::corrupt(place),
        Error::Poisoned { why } => Error::Poisoned { why: why.clone() },
        _ => Error::Poisoned { why: error.to_string() },
    }
}

fn panicked() -> Error {
    Error::Poisoned { why: "a write to the store panicked".into() }
}

/// The total length of the keys and values in a batch.
pub(crate) fn payload_bytes(batch: &WriteBatch) -> usize {
    let len = |op: &WriteOp| match op {
        WriteOp::Put(key, value) => key.len() + value.len(),
        WriteOp::Delete(key) => key.len(),
    };
    batch.ops.iter().map(len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::Content;

    #[test]
    fn a_batch_that_fails_halfway_cannot_be_read() {
        for recovery in [Recovery::Replay, Recovery::Rebuild] {
            let dir = tempfile::tempdir().unwrap();
            let trees = Trees::open(Database::open(dir.path(), Content::Data, 1 << 20).unwrap(), recovery).unwrap();
            let write = |value: &'static str| {
                let mut batch = WriteBatch::new();
                batch.put("first", value);
                batch.put(vec![b'z'; 200], value);
                trees.write(batch)
            };
            write("old").unwrap();
            // A damaged branch makes the second change fail.
            let [_, long_keys, _] = generation::tree_names(0);
            let long_keys = trees.database.tree(&long_keys).unwrap();
            long_keys.insert(long_keys.first().unwrap().unwrap().0, "").unwrap();
            assert!(matches!(write("new"), Err(Error::Corrupt { .. })));

            let reads = [
                trees.get(b"first").map(drop),
                trees.get_many(&["first".into()]).map(drop),
                trees
                    .scan_within(
                        KeyRange { end: std::ops::Bound::Excluded(b"g"), ..KeyRange::ALL },
                        1,
                        1,
                        Direction::Forward,
                    )
                    .map(drop),
            ];
            assert!(reads.iter().all(|read| matches!(read, Err(Error::Corrupt { .. }))), "{reads:?}");
        }
    }

    #[test]
    fn a_full_disk_is_not_reported_as_damage() {
        let full = Error::io("writing", rustix::io::Errno::NOSPC.into());
        assert!(matches!(lasting(&lasting(&full)), Error::Poisoned { why } if why == full.to_string()));
    }
}
