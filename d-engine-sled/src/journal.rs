//! Makes a batch atomic: it is recorded before its pairs are written, and completed at the next open after a crash.
//!
//! sled's own batches take a lock that all databases in the process share, and that every flush holds while it waits for the disk. One
//! stuck flush would then block the reads and writes of all of them. Each such batch also costs two synchronous writes.
//!
//! The record is the version, and for each change `key length u32 | key | value length u32 | value`, little-endian. A deletion has
//! the value length [`DELETED`]. It is stored in parts under their numbers (big-endian u32), and counts while part 0 exists.
//!
//! A store that the node rebuilds after a crash writes no record. It only sets the key [`UNRECORDED`] during a batch, so that a program
//! that opens the store itself after the crash gets an error instead of a partial batch.

use d_engine_core::{Error, Reader, Result};
use sled::{IVec, Tree};

use crate::database::Database;

const VERSION: u8 = 1;
const DELETED: u32 = u32::MAX;
/// Keeps sled from storing a part in a separate file.
const PART_BYTES: usize = 96 << 10;
const UNRECORDED: &[u8] = b"unrecorded";

/// A key, and what to store for it.
pub(crate) type Change<'a> = (&'a [u8], Option<IVec>);

pub(crate) struct Journal {
    tree: Tree,
    recovery: Recovery,
}

/// How a store recovers from an interrupted batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recovery {
    /// The next open completes the batch from its record.
    Replay,
    /// The node rebuilds the store. A store with a partial batch still opens, because it is the last resort of a salvage.
    Rebuild,
}

impl Journal {
    /// Passes the changes of an interrupted batch to `apply`.
    pub(crate) fn open(
        database: &Database,
        recovery: Recovery,
        apply: impl Fn(&Change<'_>) -> Result<()>,
    ) -> Result<Self> {
        let tree = database.tree("journal")?;
        let parts: sled::Result<(Vec<IVec>, Vec<IVec>)> = tree.iter().collect();
        let (mut numbers, parts) = parts.map_err(|error| database.error("reading the journal", error))?;
        // The key sorts last, and is not cleared with the parts.
        let is_partial = numbers.pop_if(|key| key[..] == *UNRECORDED).is_some();
        if is_partial && recovery == Recovery::Replay {
            let what = "a write was interrupted; start the node on the sled backend to rebuild the data";
            return Err(Error::corrupt(database.place(what)));
        }
        if numbers.first().is_some_and(|number| *number == [0; 4]) {
            decode(&parts.concat())?.iter().try_for_each(apply)?;
        }
        numbers
            .iter()
            .try_for_each(|number| database.written("clearing the journal", tree.remove(number)).map(drop))?;
        Ok(Self { tree, recovery })
    }

    /// Runs `apply`, which writes the changes. No key may occur twice.
    pub(crate) fn atomically(
        &self,
        database: &Database,
        changes: &[Change<'_>],
        apply: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        if changes.len() <= 1 {
            return apply();
        }
        if self.recovery == Recovery::Rebuild {
            database.written("writing", self.tree.insert(UNRECORDED, ""))?;
            apply()?;
            return database.written("writing", self.tree.remove(UNRECORDED)).map(drop);
        }
        let record = encode(changes);
        let parts =
            || record.chunks(PART_BYTES).enumerate().map(|(number, part)| ((number as u32).to_be_bytes(), part));
        for (number, part) in parts().rev() {
            database.written("writing", self.tree.insert(number, part))?;
        }
        apply()?;
        parts().try_for_each(|(number, _)| database.written("writing", self.tree.remove(number)).map(drop))
    }
}

fn encode(changes: &[Change<'_>]) -> Vec<u8> {
    let mut record = vec![VERSION];
    for field in changes.iter().flat_map(|(key, value)| [Some(*key), value.as_deref()]) {
        record.extend(field.map_or(DELETED, |field| field.len() as u32).to_le_bytes());
        record.extend(field.unwrap_or_default());
    }
    record
}

fn decode(record: &[u8]) -> Result<Vec<Change<'_>>> {
    let (mut reader, mut changes) = (Reader::new(record, "sled journal"), Vec::new());
    if reader.u8()? != VERSION {
        return Err(Error::unsupported(format!("a sled journal in a format newer than version {VERSION}")));
    }
    while !reader.rest().is_empty() {
        let key = reader.u32().and_then(|len| reader.take(len as usize))?;
        let len = reader.u32()?;
        changes.push((key, (len != DELETED).then(|| reader.take(len as usize)).transpose()?.map(IVec::from)));
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use d_engine_core::{Backend as _, BackendOptions, KvStore as _, WriteBatch};

    use super::*;
    use crate::database::Content;
    use crate::{Sled, SledKvStore};

    #[test]
    fn the_record_of_version_1_stays_readable() {
        let golden = b"\x01\x01\0\0\0a\x02\0\0\0xy\x01\0\0\0b\xff\xff\xff\xff";
        let changes = [(&b"a"[..], Some(IVec::from("xy"))), (b"b", None)];
        assert_eq!((&encode(&changes)[..], &decode(golden).unwrap()[..]), (&golden[..], &changes[..]));
    }

    #[test]
    fn an_interrupted_batch_is_completed_once() {
        let dir = tempfile::tempdir().unwrap();
        let (database, applied) = (Database::open(dir.path(), Content::Data, 1 << 20).unwrap(), Cell::new(0));
        let open = || {
            Journal::open(&database, Recovery::Replay, |_| {
                applied.set(applied.get() + 1);
                Ok(())
            })
            .unwrap()
        };
        let changes = [(&b"a"[..], Some(IVec::from(vec![0; 2 * PART_BYTES]))), (b"b", None)];
        open().atomically(&database, &changes, || Err(Error::backend("a crash"))).unwrap_err();
        open().atomically(&database, &changes, || Ok(())).unwrap();
        assert!(open().tree.is_empty());
        assert_eq!(applied.get(), 2);
    }

    /// Returns a store whose only batch, which sets `a` and `b`, was interrupted before its first change.
    fn interrupted(recovery: Recovery) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path(), Content::Data, 1 << 20).unwrap();
        let journal = Journal::open(&database, recovery, |_| Ok(())).unwrap();
        let changes = [(&b"a"[..], Some(IVec::from("1"))), (b"b", Some(IVec::from("2")))];
        journal.atomically(&database, &changes, || Err(Error::backend("a crash"))).unwrap_err();
        dir
    }

    fn open_as_node(dir: &tempfile::TempDir) -> SledKvStore {
        let mut options = BackendOptions::default();
        options.is_rebuilt_after_crash = true;
        Sled::open_data(dir.path(), &options).unwrap()
    }

    #[test]
    fn only_the_node_opens_a_store_whose_interrupted_batch_has_no_record() {
        let dir = interrupted(Recovery::Rebuild);
        assert!(open_as_node(&dir).get(b"b").unwrap().is_none());
        assert!(matches!(SledKvStore::open(dir.path()), Err(Error::Corrupt { .. })));
        assert!(matches!(Sled::open_data(dir.path(), &BackendOptions::default()), Err(Error::Corrupt { .. })));
    }

    #[test]
    fn the_node_completes_a_recorded_batch_and_leaves_a_store_that_any_program_opens() {
        let dir = interrupted(Recovery::Replay);
        let mut batch = WriteBatch::new();
        batch.put("b", "3");
        batch.put("c", "4");
        open_as_node(&dir).write(batch).unwrap();
        let store = SledKvStore::open(dir.path()).unwrap();
        for (key, value) in [("a", "1"), ("b", "3"), ("c", "4")] {
            assert_eq!(store.get(key.as_bytes()).unwrap().unwrap(), value);
        }
    }
}
