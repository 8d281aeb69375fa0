//! One generation of the data: a tree of pairs, a trie of those with [long keys](crate::long_keys), and a tree with the chunks of large values.
//!
//! A sled page holds up to 16 pairs of any size. Beyond 128 KiB it becomes a separate file, which the cache counts as a few bytes and
//! so never evicts. Large values are therefore stored in chunks, under `id u64 | number u32`. The pair itself holds
//! `REFERENCE | id u64 | length u64`. All numbers are big-endian.

use bytes::Bytes;
use d_engine_core::{Error, Result};
use sled::{IVec, Tree};

use crate::database::{Database, WITH_CHUNKS};
use crate::long_keys::{LongKeys, is_long};

const DATA: &str = "data-";
const CHUNKS: &str = "chunks-";
const LONG_KEYS: &str = "long-keys-";
const INLINE_BYTES_MAX: usize = 4 << 10;
/// sled evicts pages only after thousands of accesses, so its cache overshoots in proportion to this.
const CHUNK_BYTES: usize = 2 << 10;
/// A value that begins with this is stored in chunks too, however short it is.
const REFERENCE: &[u8] = b"\xff\0d-engine-chunks\x01";

pub(crate) struct Generation {
    /// Also holds the long keys that version 0.3.4 or earlier has stored, until they are deleted. No key is in both trees.
    pub(crate) data: Tree,
    pub(crate) long_keys: LongKeys,
    chunks: Tree,
}

impl Generation {
    pub(crate) fn open(database: &Database, number: u64) -> Result<Self> {
        let [data, long_keys, chunks] = tree_names(number);
        Ok(Self {
            data: database.tree(&data)?,
            long_keys: LongKeys::open(database, &long_keys)?,
            chunks: database.tree(&chunks)?,
        })
    }

    pub(crate) fn get(&self, database: &Database, key: &[u8]) -> Result<Option<Bytes>> {
        let stored = match self.get_whole(database, key)? {
            None if is_long(key) => self.long_keys.get(database, key)?,
            stored => stored,
        };
        stored.map(|stored| self.decode(database, &stored)).transpose()
    }

    fn get_whole(&self, database: &Database, key: &[u8]) -> Result<Option<IVec>> {
        self.data.get(key).map_err(|error| database.error("reading a key", error))
    }

    /// Returns what to store for `value` in the tree of pairs, after writing its chunks. Only one thread at a time may call this.
    pub(crate) fn encode(&self, database: &Database, value: &[u8]) -> Result<IVec> {
        if value.len() <= INLINE_BYTES_MAX && !value.starts_with(REFERENCE) {
            return Ok(value.into());
        }
        database.require_version(WITH_CHUNKS)?;
        database.note_cached(value.len());
        let id = database.new_id()?;
        for (number, chunk) in (0..).zip(value.chunks(CHUNK_BYTES)) {
            database.written("writing a large value", self.chunks.insert(chunk_key(id, number), chunk))?;
        }
        Ok([REFERENCE, &id.to_be_bytes(), &(value.len() as u64).to_be_bytes()].concat().into())
    }

    pub(crate) fn decode(&self, database: &Database, stored: &[u8]) -> Result<Bytes> {
        let Some((id, len)) = reference(stored) else { return Ok(Bytes::copy_from_slice(stored)) };
        database.note_cached(len as usize);
        let read = |key: [u8; 12]| {
            let chunk = self.chunks.get(key).map_err(|error| database.error("reading a large value", error))?;
            chunk.ok_or_else(|| Error::corrupt(database.place("a part of a large value is missing")))
        };
        Ok(chunk_keys(id, len).map(read).collect::<Result<Vec<IVec>>>()?.concat().into())
    }

    /// Sets or deletes a pair, and removes the chunks of its previous value. Repeating the call changes nothing.
    pub(crate) fn apply(&self, database: &Database, key: &[u8], stored: Option<&IVec>) -> Result<()> {
        // Even a failed read leaves a batch incomplete.
        let replaced = self.replace(database, key, stored).map_err(|error| database.poison(error))?;
        let replaced = replaced.filter(|replaced| Some(replaced) != stored);
        let Some((id, len)) = replaced.as_deref().and_then(reference) else { return Ok(()) };
        chunk_keys(id, len)
            .try_for_each(|key| database.written("removing a large value", self.chunks.remove(key)).map(drop))
    }

    fn replace(&self, database: &Database, key: &[u8], stored: Option<&IVec>) -> Result<Option<IVec>> {
        let is_whole = !is_long(key) || self.get_whole(database, key)?.is_some();
        match stored {
            Some(stored) if is_whole => database.written("writing", self.data.insert(key, stored)),
            None if is_whole => database.written("writing", self.data.remove(key)),
            Some(stored) => self.long_keys.insert(database, key, stored),
            None => self.long_keys.remove(database, key),
        }
    }
}

pub(crate) fn tree_names(number: u64) -> [String; 3] {
    [DATA, LONG_KEYS, CHUNKS].map(|kind| format!("{kind}{number:016x}"))
}

/// Whether an interrupted snapshot has left the trees of a second generation.
pub(crate) fn has_leftovers(database: &Database) -> Result<bool> {
    let names = database.tree_names()?;
    Ok([DATA, CHUNKS].into_iter().any(|kind| names.iter().filter(|name| name.starts_with(kind)).count() > 1))
}

fn reference(stored: &[u8]) -> Option<(u64, u64)> {
    let (id, len) = stored.strip_prefix(REFERENCE)?.split_first_chunk()?;
    Some((u64::from_be_bytes(*id), u64::from_be_bytes(len.try_into().ok()?)))
}

fn chunk_keys(id: u64, len: u64) -> impl Iterator<Item = [u8; 12]> {
    (0..len.div_ceil(CHUNK_BYTES as u64) as u32).map(move |number| chunk_key(id, number))
}

fn chunk_key(id: u64, number: u32) -> [u8; 12] {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&id.to_be_bytes());
    key[8..].copy_from_slice(&number.to_be_bytes());
    key
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::Content;

    #[test]
    fn the_chunks_of_version_2_stay_readable_and_go_with_their_value() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path(), Content::Data, 1 << 20).unwrap();
        let chunks = database.tree("chunks-0000000000000000").unwrap();
        chunks.insert(b"\0\0\0\0\0\0\x01\0\0\0\0\0", vec![1; 2048]).unwrap();
        chunks.insert(b"\0\0\0\0\0\0\x01\0\0\0\0\x01", vec![1; 2]).unwrap();
        let golden = IVec::from(&b"\xff\0d-engine-chunks\x01\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x08\x02"[..]);
        let generation = Generation::open(&database, 0).unwrap();
        (0..2).for_each(|_| generation.apply(&database, b"k", Some(&golden)).unwrap());
        assert_eq!(generation.decode(&database, &golden).unwrap(), vec![1; 2050]);
        generation.apply(&database, b"k", None).unwrap();
        assert!(chunks.is_empty());

        let escaped = generation.encode(&database, &golden).unwrap();
        assert_eq!(generation.decode(&database, &escaped).unwrap(), golden[..]);
        assert_eq!(std::fs::read_to_string(dir.path().join("FORMAT")).unwrap(), "d-engine-sled data 2\n");
    }
}
