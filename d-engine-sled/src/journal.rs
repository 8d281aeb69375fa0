//! Makes a batch atomic: it is recorded before its pairs are written, and completed at the next open after a crash.
//!
//! sled's own batches take a lock that all databases in the process share, and that every flush holds while it waits for the disk. One
//! stuck flush would then block the reads and writes of all of them. Each such batch also costs two synchronous writes.
//!
//! The record is the version, and for each change `key length u32 | key | value length u32 | value`, little-endian. A deletion has
//! the value length [`DELETED`]. It is stored in parts under their numbers (big-endian u32), and counts while part 0 exists.

use d_engine_core::{Error, Reader, Result};
use sled::{IVec, Tree};

use crate::database::Database;

const VERSION: u8 = 1;
const DELETED: u32 = u32::MAX;
/// Keeps sled from storing a part in a separate file.
const PART_BYTES: usize = 96 << 10;

/// A key, and what to store for it.
pub(crate) type Change<'a> = (&'a [u8], Option<IVec>);

pub(crate) struct Journal(Tree);

impl Journal {
    /// Passes the changes of an interrupted batch to `apply`.
    pub(crate) fn open(database: &Database, apply: impl Fn(&Change<'_>) -> Result<()>) -> Result<Self> {
        let tree = database.tree("journal")?;
        let parts: sled::Result<(Vec<IVec>, Vec<IVec>)> = tree.iter().collect();
        let (numbers, parts) = parts.map_err(|error| database.error("reading the journal", error))?;
        if numbers.first().is_some_and(|number| *number == [0; 4]) {
            decode(&parts.concat())?.iter().try_for_each(apply)?;
        }
        numbers
            .iter()
            .try_for_each(|number| database.written("clearing the journal", tree.remove(number)).map(drop))?;
        Ok(Self(tree))
    }

    /// Runs `apply`, which writes the changes. No key may occur twice.
    pub(crate) fn atomically(
        &self,
        database: &Database,
        changes: &[Change<'_>],
        apply: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let record = if changes.len() > 1 { encode(changes) } else { Vec::new() };
        let parts =
            || record.chunks(PART_BYTES).enumerate().map(|(number, part)| ((number as u32).to_be_bytes(), part));
        for (number, part) in parts().rev() {
            database.written("writing", self.0.insert(number, part))?;
        }
        apply()?;
        parts().try_for_each(|(number, _)| database.written("writing", self.0.remove(number)).map(drop))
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

    use super::*;
    use crate::database::Content;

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
            Journal::open(&database, |_| {
                applied.set(applied.get() + 1);
                Ok(())
            })
            .unwrap()
        };
        let changes = [(&b"a"[..], Some(IVec::from(vec![0; 2 * PART_BYTES]))), (b"b", None)];
        open().atomically(&database, &changes, || Err(Error::backend("a crash"))).unwrap_err();
        open().atomically(&database, &changes, || Ok(())).unwrap();
        assert!(open().0.is_empty());
        assert_eq!(applied.get(), 2);
    }
}
